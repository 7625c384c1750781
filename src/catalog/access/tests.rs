//! Tests of tokens, policies, roles, auth methods and binding rules.

mod export;
mod templated;

use super::*;
use crate::{
    Answer, Command, Mismatch, Refusal, Table, Text, Topic,
    acl::{Authorizer, Builtin, DefaultPolicy, Operation, Resource, Right},
};

const MINUTE: u64 = 60_000_000_000;
const NOW: u64 = 1_800_000_000_000_000_000;

/// Returns an ID outside the reserved range.
fn id(number: u128) -> Uuid {
    Uuid::from_u128(number << 64)
}

fn secret(number: u128) -> Secret {
    Secret(id(number).to_string().into())
}

/// A catalog whose leader has prepared access control.
struct Acls(Catalog);

impl Acls {
    fn new() -> Acls {
        let mut acls = Acls(Catalog::default());
        acls.write(AclWrite::prepare(NOW)).unwrap();
        acls
    }

    /// Applies a command, and checks that a snapshot contains the result.
    fn write(&mut self, write: AclWrite) -> Result<Answer, String> {
        let (reply, changes) = self.0.apply(Command::Acl(write));
        self.0.assert_consistent();
        let rows: Vec<Row> = self.0.rows().collect();
        let restored = Catalog::from_rows(rows.iter().cloned().map(Ok::<_, Mismatch>)).unwrap();
        assert_eq!(restored.rows().collect::<Vec<_>>(), rows, "a snapshot contains all objects");
        assert!(reply.is_ok() || changes.topics.is_empty(), "a rejected command changes nothing");
        reply.map(|applied| applied.answer).map_err(|refusal| refusal.to_string())
    }

    fn error(&mut self, write: AclWrite) -> String {
        self.write(write).unwrap_err()
    }

    fn policy(&mut self, number: u128, name: &str, rules: &str) {
        self.write(AclWrite::CreatePolicy(policy(number, name, rules).into())).unwrap();
    }

    fn token(&self, number: u128) -> Token {
        Token::clone(self.0.token(id(number)).unwrap())
    }

    fn may(&self, number: u128, resource: Resource, operation: Operation, name: &str) -> bool {
        let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
        let authorizer = authorizers.get(&self.0, self.0.token(id(number)).unwrap()).unwrap();
        authorizer.may(&Right::new(resource, operation, name)).allowed
    }
}

fn policy(number: u128, name: &str, rules: &str) -> Policy {
    Policy { id: id(number), name: name.into(), rules: rules.into(), ..Policy::default() }
}

fn token(number: u128) -> TokenWrite {
    TokenWrite { accessor: id(number), secret: secret(number), now: NOW, ..TokenWrite::default() }
}

fn create(token: TokenWrite) -> AclWrite {
    AclWrite::CreateToken(token.into())
}

fn update(token: TokenWrite) -> AclWrite {
    AclWrite::UpdateToken(token.into())
}

fn by_name(name: &str) -> Vec<Link> {
    vec![Link::Name(name.into())]
}

fn service(name: &str, datacenters: &[&str]) -> ServiceIdentity {
    ServiceIdentity {
        service: name.into(),
        datacenters: datacenters.iter().map(|name| Text::from(*name)).collect(),
    }
}

fn node(name: &str, datacenter: &str) -> NodeIdentity {
    NodeIdentity { node: name.into(), datacenter: datacenter.into() }
}

#[test]
fn ids_and_secrets_of_tokens_are_unique() {
    let mut acls = Acls::new();
    acls.write(create(token(1))).unwrap();
    let with_secret = |text: &str| TokenWrite { secret: Secret(text.into()), ..token(2) };
    let errors = [
        (token(1), "Invalid Token: AccessorID is already in use"),
        (TokenWrite { secret: secret(1), ..token(2) }, "Invalid Token: SecretID is already in use"),
        (with_secret("abc"), "Invalid Token: SecretID - not a valid UUID"),
        (with_secret(&id(2).simple().to_string()), "Invalid Token: SecretID - not a valid UUID"),
        (
            with_secret("00000000-0000-0000-0000-000000000099"),
            "Invalid Token: SecretID - UUIDs with the prefix \"00000000-0000-0000-0000-0000000000\" are reserved",
        ),
        (TokenWrite { policies: by_name("nope"), ..token(2) }, "No such ACL policy with name \"nope\""),
        (TokenWrite { roles: by_name("nope"), ..token(2) }, "No such ACL role with name \"nope\""),
        (
            TokenWrite { policies: vec![Link::Id(id(9))], ..token(2) },
            "No such ACL policy with ID \"00000000-0000-0009-0000-000000000000\"",
        ),
        (TokenWrite { expires_at: Some(NOW), ..token(2) }, "ExpirationTime cannot be before CreateTime"),
        (
            TokenWrite { auth_method: "m".into(), ..token(2) },
            "AuthMethod field is disallowed outside of login",
        ),
    ];
    for (token, expected) in errors {
        assert_eq!(acls.error(create(token)), expected);
    }
}

#[test]
fn update_replaces_a_token_but_not_its_secret() {
    let mut acls = Acls::new();
    acls.policy(5, "web", "");
    acls.write(create(TokenWrite { policies: by_name("WEB"), ..token(1) })).unwrap();
    assert_eq!(acls.token(1).links.policies, [id(5)], "links are stored as IDs");
    let later = TokenWrite { secret: Secret::default(), now: NOW + 5, description: "new".into(), ..token(1) };
    acls.write(update(later)).unwrap();
    let updated = acls.token(1);
    assert_eq!((updated.secret, updated.created_at, &*updated.description), (secret(1), NOW, "new"));
    assert!(updated.links.policies.is_empty(), "an update removes the links that it does not contain");
    let name = id(1);
    let errors = [
        (TokenWrite { secret: secret(2), ..token(1) }, "Changing a token's SecretID is not permitted".into()),
        (TokenWrite { is_local: true, ..token(1) }, format!("Cannot toggle local mode of {name}")),
        (
            TokenWrite { expires_at: Some(NOW + 9), ..token(1) },
            format!("Cannot change expiration time of {name}"),
        ),
        (TokenWrite { auth_method: "m".into(), ..token(1) }, format!("Cannot change AuthMethod of {name}")),
        (token(2), format!("Cannot find token \"{}\"", id(2))),
    ];
    for (token, expected) in errors {
        assert_eq!(acls.error(update(token)), expected);
    }
}

#[test]
fn only_the_description_of_a_clone_is_new() {
    let mut acls = Acls::new();
    acls.policy(5, "a", "key \"a\" { policy = \"read\" }");
    let expires_at = Some(NOW + MINUTE);
    acls.write(create(TokenWrite { policies: by_name("a"), is_local: true, expires_at, ..token(1) }))
        .unwrap();
    let clone = |original, number| {
        let (accessor, secret) = (id(number), secret(number));
        let clone =
            CloneToken { original: id(original), accessor, secret, description: "copy".into(), now: NOW };
        AclWrite::CloneToken(clone.into())
    };
    acls.write(clone(1, 2)).unwrap();
    let copy = acls.token(2);
    assert_eq!((copy.links, copy.is_local, copy.expires_at), (acls.token(1).links, true, expires_at));
    assert!(acls.may(2, Resource::Key, Operation::Read, "a"));
    assert_eq!(acls.error(clone(7, 8)), "token does not exist: ACL not found");
}

#[test]
fn own_token_and_the_anonymous_one_cannot_be_deleted() {
    let mut acls = Acls::new();
    acls.write(create(token(1))).unwrap();
    let delete = |accessor, caller| AclWrite::DeleteToken { accessor, caller };
    assert_eq!(
        acls.error(delete(id(1), Some(id(1)))),
        "Deletion of the request's authorization token is not permitted"
    );
    assert_eq!(acls.error(delete(ANONYMOUS, None)), "Delete operation not permitted on the anonymous token");
    assert_eq!(acls.write(delete(id(1), None)), Ok(Answer::Done));
    assert_eq!(acls.write(delete(id(1), None)), Ok(Answer::NotDone));
}

#[test]
fn expired_tokens_are_invalid_and_then_deleted() {
    let mut acls = Acls::new();
    let expires_at = Some(NOW + MINUTE);
    acls.write(create(TokenWrite { expires_at, is_local: true, ..token(1) })).unwrap();
    acls.write(create(TokenWrite { expires_at, ..token(2) })).unwrap();
    acls.write(create(token(3))).unwrap();
    assert_eq!(acls.0.next_token_expiry(false), expires_at);
    let resolve = |acls: &Acls, now| acls.0.resolve_token(&secret(1).0, now).map(|token| token.accessor);
    assert_eq!(resolve(&acls, NOW + MINUTE - 1), Ok(id(1)));
    assert_eq!(resolve(&acls, NOW + MINUTE), Err(AclRefusal::NotFound));
    let mut count = |now, only_local| {
        acls.write(AclWrite::ExpireTokens { now, only_local }).unwrap();
        acls.0.tokens().count()
    };
    assert_eq!([count(NOW, false), count(NOW + MINUTE, true), count(NOW + MINUTE, false)], [4, 3, 2]);
}

#[test]
fn bootstrap_needs_the_reset_index_the_second_time() {
    let mut acls = Acls::new();
    let bootstrap = |number, reset_index| {
        let (accessor, secret) = (id(number), secret(number));
        AclWrite::Bootstrap(
            Bootstrap { accessor, secret, now: NOW, reset_index, ..Bootstrap::default() }.into(),
        )
    };
    let unknown = |acls: &Acls| acls.0.resolve_token("x", NOW).unwrap_err().to_string();
    assert!(unknown(&acls).starts_with("ACL system must be bootstrapped before"));
    acls.write(bootstrap(1, None)).unwrap();
    assert_eq!(unknown(&acls), "ACL not found");
    assert!(acls.may(1, Resource::Acl, Operation::Write, ""));
    let index = acls.0.acl_reset_index().unwrap();
    assert_eq!(index, acls.0.index());
    let again = format!("Permission denied: ACL bootstrap no longer allowed (reset index: {index})");
    assert_eq!(acls.error(bootstrap(2, None)), again);
    let wrong = format!("Invalid bootstrap reset index (specified 99, reset index: {index})");
    assert_eq!(acls.error(bootstrap(2, Some(99))), wrong);
    assert_eq!(
        acls.error(bootstrap(1, Some(index))),
        "Provided token cannot be used because a token with that secret already exists."
    );
    acls.write(bootstrap(2, Some(index))).unwrap();
    assert!(acls.may(1, Resource::Acl, Operation::Write, ""), "the earlier token stays valid");
    assert!(acls.0.acl_reset_index().unwrap() > index);
}

/// Without this, any client could bootstrap a datacenter that has copied its tokens from another one.
#[test]
fn existing_tokens_count_as_a_bootstrap() {
    let mut acls = Acls::new();
    acls.write(AclWrite::CreateToken(Box::new(TokenWrite {
        accessor: id(1),
        secret: secret(1),
        ..TokenWrite::default()
    })))
    .unwrap();
    let bootstrap = Bootstrap { accessor: id(2), secret: secret(2), now: NOW, ..Bootstrap::default() };
    let error = acls.error(AclWrite::Bootstrap(bootstrap.clone().into()));
    assert_eq!(error, "Permission denied: ACL bootstrap no longer allowed (reset index: 1)");
    acls.write(AclWrite::Bootstrap(Bootstrap { reset_index: Some(1), ..bootstrap }.into())).unwrap();
}

#[test]
fn requests_without_a_secret_are_anonymous() {
    let acls = Acls::new();
    for secret in ["", "anonymous"] {
        assert_eq!(acls.0.resolve_token(secret, NOW).unwrap().accessor, ANONYMOUS);
    }
    for secret in ["allow", "deny", "manage"] {
        assert_eq!(acls.0.resolve_token(secret, NOW).unwrap_err().to_string(), "Cannot resolve root ACL");
    }
    assert!(!format!("{:?}", acls.0.token(ANONYMOUS)).contains("\"anonymous\""), "secrets are not logged");
}

#[test]
fn policy_names_are_validated_and_unique() {
    let mut acls = Acls::new();
    acls.policy(1, "One", "");
    acls.policy(2, "team/a", "");
    let create = |name: &str| AclWrite::CreatePolicy(policy(3, name, "").into());
    let errors = [
        ("ONE", "A Policy with Name \"ONE\" already exists"),
        ("", "no Name is set"),
        ("a b", "invalid Name. Only alphanumeric characters, a single '/', '-' and '_' are allowed"),
        ("a/b/c", "invalid Name. Only alphanumeric characters, a single '/', '-' and '_' are allowed"),
        ("builtin/x", "invalid Name. Names cannot be prefixed with '/' or 'builtin/'"),
        (&"a".repeat(129), "invalid Name. Length must be greater than 0 and less than 128"),
    ];
    for (name, expected) in errors {
        assert_eq!(acls.error(create(name)), format!("Invalid Policy: {expected}"));
    }
    let update = |policy: Policy| AclWrite::UpdatePolicy(policy.into());
    assert_eq!(
        acls.error(update(policy(2, "one", ""))),
        "Invalid Policy: A policy with name \"one\" already exists"
    );
    assert_eq!(acls.error(update(policy(3, "x", ""))), format!("cannot find policy {}", id(3)));
}

#[test]
fn builtin_policies_can_only_be_renamed() {
    let mut acls = Acls::new();
    let management = Policy::clone(acls.0.policy(Builtin::GlobalManagement.id()).unwrap());
    let update = |policy: Policy| AclWrite::UpdatePolicy(policy.into());
    assert_eq!(
        acls.error(update(Policy { rules: "".into(), ..management.clone() })),
        "Changing the Rules for the builtin global-management policy is not permitted"
    );
    assert_eq!(
        acls.error(update(Policy { datacenters: vec!["dc1".into()], ..management.clone() })),
        "Changing the Datacenters of the global-management policy is not permitted"
    );
    assert_eq!(
        acls.error(AclWrite::DeletePolicy(management.id)),
        "Delete operation not permitted on the builtin global-management policy"
    );
    acls.write(update(Policy { name: "admin".into(), ..management })).unwrap();
    let index = acls.0.index();
    acls.write(AclWrite::prepare(NOW + 1)).unwrap();
    assert!(acls.0.policy_by_name("admin").is_some(), "the next leader keeps the name");
    assert_eq!(acls.0.index(), index, "the next leader changes nothing");
}

#[test]
fn deleted_policies_and_roles_disappear_from_tokens() {
    let mut acls = Acls::new();
    acls.policy(1, "read", "key \"r\" { policy = \"read\" }");
    acls.policy(2, "write", "key \"r\" { policy = \"write\" }");
    let role = RoleWrite { id: id(3), name: "dev".into(), policies: by_name("read"), ..RoleWrite::default() };
    acls.write(AclWrite::CreateRole(role.clone().into())).unwrap();
    let taken =
        AclWrite::CreateRole(RoleWrite { id: id(4), name: "DEV".into(), ..RoleWrite::default() }.into());
    assert_eq!(acls.error(taken), "Invalid Role: A Role with Name \"DEV\" already exists");
    acls.write(create(TokenWrite { policies: by_name("write"), roles: by_name("dev"), ..token(1) })).unwrap();
    let rights =
        |acls: &Acls| [Operation::Read, Operation::Write].map(|op| acls.may(1, Resource::Key, op, "r"));
    assert_eq!(rights(&acls), [true, true], "the rights of roles and policies add up");
    acls.write(AclWrite::DeletePolicy(id(2))).unwrap();
    assert_eq!(rights(&acls), [true, false]);
    acls.write(AclWrite::DeletePolicy(id(1))).unwrap();
    assert_eq!(rights(&acls), [false, false], "the role has lost its policy");
    assert_eq!(acls.write(AclWrite::DeleteRole(id(3))), Ok(Answer::Done));
    assert!(acls.token(1).roles.is_empty());
    assert_eq!(acls.write(AclWrite::DeleteRole(id(3))), Ok(Answer::NotDone));
    assert_eq!(acls.error(AclWrite::UpdateRole(role.into())), format!("cannot find role {}", id(3)));
}

#[test]
fn policies_and_identities_may_be_limited_to_datacenters() {
    let mut acls = Acls::new();
    let elsewhere =
        Policy { datacenters: vec!["dc9".into()], ..policy(1, "p", "key \"a\" { policy = \"read\" }") };
    acls.write(AclWrite::CreatePolicy(elsewhere.into())).unwrap();
    let services = vec![service("web", &[]), service("web", &["dc9"]), service("db", &["dc9"])];
    let nodes = vec![node("n", "dc1"), node("m", "dc9")];
    acls.write(create(TokenWrite { policies: by_name("p"), services, nodes, ..token(1) })).unwrap();
    assert!(!acls.may(1, Resource::Key, Operation::Read, "a"));
    assert!(
        acls.may(1, Resource::Service, Operation::Write, "web"),
        "an identity for all datacenters stays valid"
    );
    assert!(!acls.may(1, Resource::Service, Operation::Write, "db"));
    assert!(acls.may(1, Resource::Node, Operation::Write, "n"));
    assert!(!acls.may(1, Resource::Node, Operation::Write, "m"));
}

#[test]
fn rules_are_compiled_again_only_after_a_change() {
    let mut acls = Acls::new();
    acls.policy(1, "a", "key \"a\" { policy = \"read\" }");
    let role = |name: &str| RoleWrite {
        id: id(2),
        name: name.into(),
        policies: by_name("a"),
        ..RoleWrite::default()
    };
    acls.write(AclWrite::CreateRole(role("r").into())).unwrap();
    acls.write(create(TokenWrite { roles: by_name("r"), ..token(1) })).unwrap();
    let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
    let mut get = |acls: &Acls| authorizers.get(&acls.0, acls.0.token(id(1)).unwrap()).unwrap();
    let may_write =
        |authorizer: &Authorizer| authorizer.may(&Right::new(Resource::Key, Operation::Write, "a")).allowed;
    let first = get(&acls);
    acls.write(create(token(3))).unwrap();
    assert!(Arc::ptr_eq(&first, &get(&acls)), "another token has no effect");
    let changed = policy(1, "a", "key \"a\" { policy = \"write\" }");
    acls.write(AclWrite::UpdatePolicy(changed.into())).unwrap();
    let second = get(&acls);
    assert!(!may_write(&first) && may_write(&second));
    acls.write(AclWrite::DeleteRole(id(2))).unwrap();
    assert!(!may_write(&get(&acls)));
    let damaged = policy(4, "damaged", "unknown = \"write\"");
    acls.write(AclWrite::CreatePolicy(damaged.into())).unwrap();
    acls.write(update(TokenWrite { policies: by_name("damaged"), ..token(1) })).unwrap();
    let error = authorizers.get(&acls.0, acls.0.token(id(1)).unwrap()).unwrap_err().to_string();
    assert!(error.starts_with("Failed to parse ACL rules: At 1:"), "unknown rules are not skipped: {error}");
}

#[test]
fn rights_of_one_token_do_not_reach_another() {
    let mut acls = Acls::new();
    acls.policy(1, "a", "service \"x\" { policy = \"read\" }");
    acls.write(create(TokenWrite { policies: by_name("a"), services: vec![service("x", &[])], ..token(1) }))
        .unwrap();
    acls.write(create(TokenWrite { policies: by_name("a"), ..token(2) })).unwrap();
    assert!(acls.may(1, Resource::Service, Operation::Write, "x"));
    assert!(!acls.may(2, Resource::Service, Operation::Write, "x"));
}

#[test]
fn invalid_identities_are_rejected() {
    let mut acls = Acls::new();
    let service_errors = [
        (
            service("Web", &[]),
            "Service identity \"Web\" has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed",
        ),
        (service("", &[]), "Service identity is missing the service name field on this token"),
        (
            service("web", &["dc1"]),
            "Service identity \"web\" cannot specify a list of datacenters on a local token",
        ),
    ];
    for (identity, expected) in service_errors {
        let token = TokenWrite { services: vec![identity], is_local: true, ..token(1) };
        assert_eq!(acls.error(create(token)), expected);
    }
    let node_errors = [
        (node("n", ""), "Node identity is missing the datacenter field on this token"),
        (
            node("N", "dc1"),
            "Node identity has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed",
        ),
    ];
    for (identity, expected) in node_errors {
        assert_eq!(acls.error(create(TokenWrite { nodes: vec![identity], ..token(1) })), expected);
    }
}

#[test]
fn deleted_auth_method_takes_its_rules_and_tokens_along() {
    let mut acls = Acls::new();
    let method = |kind: &str| AuthMethod { name: "m".into(), kind: kind.into(), ..AuthMethod::default() };
    let set = |method: AuthMethod| AclWrite::SetAuthMethod(method.into());
    assert_eq!(
        acls.error(set(method("oidc"))),
        "Invalid Auth Method: Type should be one of: [aws-iam jwt kubernetes]"
    );
    acls.write(set(method("jwt"))).unwrap();
    assert_eq!(acls.error(set(method("kubernetes"))), "the Type field of an Auth Method is immutable");
    let rule = |method: &str, bind_type: &str| BindingRule {
        id: id(2),
        auth_method: method.into(),
        bind_type: bind_type.into(),
        bind_name: "web".into(),
        ..BindingRule::default()
    };
    let create_rule = |rule: BindingRule| AclWrite::CreateBindingRule(rule.into());
    assert_eq!(acls.error(create_rule(rule("", "x"))), "Invalid Binding Rule: no AuthMethod is set");
    assert_eq!(acls.error(create_rule(rule("m", "x"))), "Invalid Binding Rule: unknown BindType \"x\"");
    assert_eq!(acls.error(create_rule(rule("q", "role"))), "cannot find auth method with name \"q\"");
    acls.write(create_rule(rule("m", "role"))).unwrap();
    let other = AclWrite::UpdateBindingRule(rule("q", "role").into());
    assert_eq!(acls.error(other), "the AuthMethod field of an Binding Rule is immutable");
    let login = |number, method: &str| {
        AclWrite::Login(TokenWrite { auth_method: method.into(), ..token(number) }.into())
    };
    assert_eq!(acls.error(login(1, "q")), "ACL not found: auth method \"q\" not found");
    acls.write(login(1, "m")).unwrap();
    let clone = CloneToken { original: id(1), accessor: id(3), secret: secret(3), ..CloneToken::default() };
    assert_eq!(
        acls.error(AclWrite::CloneToken(clone.into())),
        "Cannot clone a token created from an auth method"
    );
    assert_eq!(
        acls.write(AclWrite::DeleteAuthMethod { name: "m".into(), only_local: false }),
        Ok(Answer::Done)
    );
    assert_eq!((acls.0.binding_rules().count(), acls.0.token(id(1))), (0, None));
    assert_eq!(
        acls.write(AclWrite::DeleteAuthMethod { name: "m".into(), only_local: false }),
        Ok(Answer::NotDone)
    );
}

#[test]
fn old_servers_receive_no_acl_commands() {
    assert_eq!(Command::Acl(AclWrite::prepare(NOW)).version(), 4);
    let acls = Acls::new();
    assert!(acls.0.has_acls() && !Catalog::default().has_acls());
    assert!(acls.0.row_keys().next().is_none(), "replicas on client agents contain no tokens");
}

#[test]
fn changes_wake_readers_of_the_table_and_of_the_object() {
    let mut acls = Acls::new();
    let (reply, changes) = acls.0.apply(Command::Acl(create(token(1))));
    assert!(reply.unwrap().changed);
    assert_eq!(changes.topics, [Topic::Acl(Table::AclTokens), Topic::AclObject(id(1))]);
    assert_eq!(acls.0.table_index(Table::AclTokens), acls.0.index());
    let (reply, changes) = acls.0.apply(Command::Acl(update(token(1))));
    assert!(!reply.unwrap().changed && changes.topics.is_empty(), "an equal token is not a change");
    let (reply, _) = acls.0.apply(Command::Acl(create(token(1))));
    assert!(matches!(reply, Err(Refusal::Acl(AclRefusal::IdInUse(_)))));
}
