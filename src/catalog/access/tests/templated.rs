//! Tests of templated policies at agents that receive them as rows, and in other datacenters.

use super::*;

fn templated(template: PolicyTemplate, name: &str, datacenters: &[&str]) -> TemplatedPolicy {
    TemplatedPolicy {
        template,
        name: name.into(),
        variable_spelling: None,
        datacenters: datacenters.iter().map(|it| (*it).into()).collect(),
    }
}

/// Returns a catalog whose token 1 has templated policies of its own, and further ones from its role.
fn with_templates() -> Acls {
    let mut acls = Acls::new();
    let web = templated(PolicyTemplate::Service, "web", &[]);
    let role = RoleWrite {
        id: id(1),
        name: "r".into(),
        templated: vec![templated(PolicyTemplate::Dns, "", &["dc2"]), web.clone()],
        ..RoleWrite::default()
    };
    acls.write(AclWrite::CreateRole(role.into())).unwrap();
    let templated = vec![web, templated(PolicyTemplate::Node, "oak", &["dc1"])];
    acls.write(create(TokenWrite { roles: by_name("r"), templated, ..token(1) })).unwrap();
    acls
}

#[test]
fn rows_of_a_token_have_the_same_effect_without_the_new_fields() {
    let acls = with_templates();
    let rows = acls.0.rows_of_token(&acls.token(1));
    assert!(rows.iter().all(|row| Row::Acl(row.clone()).command_version() == 4), "{rows:?}");
    let rights = [
        Right::new(Resource::Service, Operation::Write, "web"),
        Right::new(Resource::Service, Operation::Write, "db"),
        Right::new(Resource::Node, Operation::Write, "oak"),
        Right::new(Resource::Query, Operation::Read, "q"),
    ];
    for (datacenter, default_policy, expected) in [
        ("dc1", DefaultPolicy::Deny, [true, false, true, false]),
        ("dc2", DefaultPolicy::Deny, [true, false, false, true]),
        ("dc1", DefaultPolicy::Allow, [true, false, true, true]),
    ] {
        let mut authorizers = Authorizers::new(datacenter.into(), default_policy);
        let at_server = authorizers.get(&acls.0, acls.0.token(id(1)).unwrap()).unwrap();
        let at_client = Authorization::from_rows(&rows, &datacenter.into(), default_policy).unwrap();
        assert_eq!(rights.each_ref().map(|right| at_server.may(right).allowed), expected, "{datacenter}");
        assert_eq!(rights.each_ref().map(|right| at_client.may(right)), expected, "{datacenter}");
    }
}

#[test]
fn other_datacenters_copy_templated_policies_with_version_7() {
    let (primary, mut copy) = (with_templates(), Acls::new());
    let AclDifference { deleted, rows } = primary.0.export_acls(0, true).unwrap().difference(&copy.0);
    let write = AclWrite::Copy { deleted, rows };
    assert_eq!(write.version(), 7);
    assert_eq!(copy.write(write), Ok(Answer::Done));
    assert_eq!(copy.token(1).links, primary.token(1).links);
    assert_eq!(copy.0.role(id(1)).unwrap().links, primary.0.role(id(1)).unwrap().links);
}

#[test]
fn catalog_needs_version_7_only_while_it_has_templated_policies() {
    let mut acls = with_templates();
    acls.write(AclWrite::DeleteRole(id(1))).unwrap();
    assert_eq!(acls.0.version(), 7);
    acls.write(update(token(1))).unwrap();
    assert_eq!(acls.0.version(), 4);
}

/// Returns which of the services `web` and `db` token 1 may write in `dc2`, if the default policy is `allow`.
fn writable(acls: &Acls) -> [bool; 2] {
    let mut authorizers = Authorizers::new("dc2".into(), DefaultPolicy::Allow);
    let authorizer = authorizers.get(&acls.0, acls.0.token(id(1)).unwrap()).unwrap();
    ["web", "db"].map(|name| authorizer.may(&Right::new(Resource::Service, Operation::Write, name)).allowed)
}

#[test]
fn export_does_not_suit_servers_that_would_drop_a_templated_policy() {
    let versions = |acls: &Acls, since, with_tokens, wants_tokens| {
        let export = acls.0.export_acls(since, with_tokens).unwrap();
        [0, 6, 7, 8].map(|version| export.suits(version, wants_tokens, &acls.0))
    };
    let mut plain = Acls::new();
    plain.write(create(token(1))).unwrap();
    assert_eq!(versions(&plain, 0, true, true), [true; 4]);

    let mut primary = with_templates();
    assert_eq!(versions(&primary, 0, true, true), [false, false, true, true]);
    assert_eq!(versions(&primary, 0, false, false), [false, false, true, true], "the role has templates");

    let templated = vec![templated(PolicyTemplate::NomadClient, "", &[])];
    primary.write(update(TokenWrite { templated, ..token(1) })).unwrap();
    let only_newest = [false, false, false, true];
    assert_eq!(versions(&primary, 0, true, true), only_newest);
    assert_eq!(versions(&primary, 0, false, true), only_newest, "the datacenter keeps denied tokens");
    assert_eq!(versions(&primary, 0, false, false), [false, false, true, true], "it has no tokens");

    let since = primary.0.index();
    primary.write(create(token(2))).unwrap();
    assert_eq!(versions(&primary, since, true, true), only_newest, "unchanged objects count");
}

/// A primary datacenter up to 0.4.0 has sent this policy in place of a templated one.
#[test]
fn stored_replacement_of_a_template_stays_until_its_token_is_copied_again() {
    let primary = with_templates();
    let mut copy = Acls::new();
    let builtin = copy.0.policies().count();
    let policy = templated(PolicyTemplate::Service, "web", &[]).to_policy();
    let policy = Policy { name: format!("templated-{}", policy.id).into(), ..policy };
    let links = Links { policies: vec![policy.id], ..Links::default() };
    let token = Token { links, roles: Vec::new(), ..Token::clone(&primary.token(1)) };
    let rows = vec![AclRow::Policy(policy.into()), AclRow::Token(token.into())];
    assert_eq!(copy.write(AclWrite::Copy { deleted: Vec::new(), rows }), Ok(Answer::Done));

    let mut denied = primary.0.export_acls(0, false).unwrap();
    denied.deny_tokens("denied".into(), &primary.0);
    let AclDifference { deleted, rows } = denied.difference(&copy.0);
    copy.write(AclWrite::Copy { deleted, rows }).unwrap();
    assert_eq!(writable(&copy), [true, false]);

    let AclDifference { deleted, rows } = primary.0.export_acls(0, true).unwrap().difference(&copy.0);
    copy.write(AclWrite::Copy { deleted, rows }).unwrap();
    assert_eq!(copy.token(1).links, primary.token(1).links);
    assert_eq!(copy.0.policies().count(), builtin);
}

#[test]
fn templates_for_nomad_need_version_8_in_tokens_roles_and_binding_rules() {
    let nomad = vec![templated(PolicyTemplate::NomadServer, "", &[])];
    let mut acls = with_templates();
    let write = update(TokenWrite { templated: nomad.clone(), ..token(1) });
    assert_eq!(write.version(), 8);
    acls.write(write).unwrap();
    assert_eq!(acls.0.version(), 8);
    acls.write(update(token(1))).unwrap();
    assert_eq!(acls.0.version(), 7);

    let role = RoleWrite { templated: nomad, ..RoleWrite::default() };
    assert_eq!(AclWrite::CreateRole(role.into()).version(), 8);
    for (template, version) in [("builtin/dns", 7), ("builtin/nomad-client", 8)] {
        let bind_type = "templated-policy".into();
        let rule = BindingRule { bind_type, bind_name: template.into(), ..BindingRule::default() };
        assert_eq!(AclWrite::CreateBindingRule(rule.into()).version(), version);
    }
}
