//! Tests of who gets a certificate, and of the server that decides.

use super::{apply, hosts, hosts_with_authority, id, secret};
use crate::{
    authority::{HOST_CERTIFICATE_SECS, create_agents_authority, sign_host},
    decide::{
        place::Position,
        sign::{Claim, SignError, check},
    },
};
use lictor_catalog::HostWrite;
use lictor_cluster::pki::CertificateInfo;
use lictor_rpc::{HostAction, HttpsRequest};

#[test]
fn host_gets_a_certificate_only_for_the_name_and_role_of_its_invitation() {
    let catalog = hosts_with_authority();
    let invited_as = |node: &str, is_server| Err(SignError::OtherIdentity { node: node.into(), is_server });
    for (token, node, is_server, expected) in [
        ("ash", "ash", false, Ok(id("ash id"))),
        ("ash", "ASH", false, Ok(id("ash id"))),
        ("oak", "oak", true, Ok(id("oak id"))),
        ("fir", "fir", true, Ok(id("fir id"))),
        ("ash", "ash", true, invited_as("ash", false)),
        ("ash", "oak", false, invited_as("ash", false)),
        ("oak", "oak", false, invited_as("oak", true)),
        ("elm", "elm", false, Err(SignError::Removed)),
        ("elm", "oak", true, Err(SignError::Removed)),
        ("fir copies", "fir", true, Err(SignError::UnknownHost)),
        ("unknown", "ash", false, Err(SignError::UnknownHost)),
    ] {
        let permit = check(&catalog, Claim { token: &secret(token), node, is_server });
        assert_eq!(permit.map(|permit| permit.accessor), expected, "{token} {node} {is_server}");
    }
}

#[test]
fn host_is_checked_before_the_authority_and_the_signing_request() {
    const NOW_SECS: i64 = 1_800_000_000;
    let without_authority = hosts();
    let mut catalog = hosts();
    apply(&mut catalog, HostWrite::CreateAuthority(create_agents_authority().unwrap()));
    let request = crate::host::HostKey::create().unwrap().request().unwrap().request;
    let no_request =
        SignError::Certificate("no PEM-encoded data found: expected a certificate request".into());
    for (catalog, node, request, expected) in [
        (&without_authority, "elm", "", Err(SignError::Removed)),
        (&without_authority, "ash", "", Err(SignError::NoAuthority)),
        (&catalog, "elm", &*request, Err(SignError::Removed)),
        (&catalog, "ash", "", Err(no_request)),
        (&catalog, "ash", &*request, Ok(NOW_SECS + HOST_CERTIFICATE_SECS)),
    ] {
        let claim = Claim { token: &secret(node), node, is_server: false };
        let signed = sign_host(catalog, claim, request, "consul.", NOW_SECS);
        assert_eq!(signed.map(|pem| CertificateInfo::parse(&pem).unwrap().not_after), expected, "{node}");
    }
}

#[test]
fn only_the_leader_writes_but_its_followers_sign_for_known_tokens() {
    let catalog = hosts();
    let sign = |token| HostAction::Sign {
        token: secret(token),
        request: String::new(),
        node: "ash".into(),
        is_server: false,
    };
    let join = HostAction::Join {
        invitation: id("client dc1"),
        node: "ash".into(),
        token: secret("ash"),
        agent: None,
    };
    for (name, action, expected) in [
        ("authorities", HostAction::Authorities, [true, true, true]),
        ("known host", sign("ash"), [true, true, false]),
        ("removed host", sign("elm"), [true, true, false]),
        ("unknown host", sign("unknown"), [true, false, false]),
        ("join", join, [true, false, false]),
        ("withdrawal", HostAction::Withdraw { token: secret("ash") }, [true, false, false]),
    ] {
        let positions = [Position::Leader, Position::Follower, Position::Secondary];
        assert_eq!(positions.map(|position| position.executes(&action, &catalog)), expected, "{name}");
    }
}

#[test]
fn follower_leaves_an_unknown_token_for_https_to_the_leader() {
    for (token, expected) in [("ash", true), ("unknown", false)] {
        let request = HttpsRequest {
            token: secret(token),
            node: "ash".into(),
            is_server: false,
            request: String::new(),
            host_key: Vec::new(),
            signature: Vec::new(),
        };
        let action = HostAction::SignHttps(request.into());
        assert_eq!(Position::Follower.executes(&action, &hosts()), expected, "{token}");
    }
}

#[test]
fn server_with_a_date_before_2020_signs_nothing() {
    let mut catalog = hosts();
    apply(&mut catalog, HostWrite::CreateAuthority(create_agents_authority().unwrap()));
    let request = crate::host::HostKey::create().unwrap().request().unwrap().request;
    let claim = Claim { token: &secret("ash"), node: "ash", is_server: false };
    let error = sign_host(&catalog, claim, &request, "consul.", 0).unwrap_err();
    assert!(error.to_string().contains("before 2020"), "{error}");
}
