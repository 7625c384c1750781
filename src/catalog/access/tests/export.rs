//! Tests of copies in other datacenters.

use std::collections::HashMap;

use super::*;

/// A primary datacenter and another one, which copies its objects.
struct Pair {
    primary: Acls,
    copy: Acls,
    index: u64,
    known: HashMap<AclId, u64>,
}

impl Acls {
    fn everything(&self) -> AclExport {
        self.0.export_acls(0, true).unwrap()
    }
}

impl Pair {
    fn new() -> Pair {
        Pair { primary: Acls::new(), copy: Acls(Catalog::default()), index: 0, known: HashMap::new() }
    }

    /// Copies all changes, each object with its own command. Returns the number of commands.
    fn copy_changes(&mut self) -> usize {
        let Some(mut export) = self.primary.0.export_acls(self.index, true) else { return 0 };
        if !export.is_complete(&self.known) {
            export = self.primary.everything();
            assert!(export.is_complete(&HashMap::new()));
        }
        let AclDifference { deleted, rows } = export.difference(&self.copy.0);
        let deletions = deleted.into_iter().map(|id| AclWrite::Copy { deleted: vec![id], rows: vec![] });
        let rows = rows.into_iter().map(|row| AclWrite::Copy { deleted: vec![], rows: vec![row] });
        let commands: Vec<AclWrite> = deletions.chain(rows).collect();
        let count = commands.len();
        for command in commands {
            assert_eq!(self.copy.write(command), Ok(Answer::Done));
        }
        self.index = export.index();
        self.known = export.objects.into_iter().collect();
        count
    }

    /// Checks that both datacenters have the same policies, roles and global tokens.
    fn assert_equal(&self) {
        let difference = self.primary.everything().difference(&self.copy.0);
        assert_eq!(difference, AclDifference::default());
    }
}

#[test]
fn only_changes_are_copied() {
    let mut pair = Pair::new();
    pair.primary.policy(1, "one", "");
    let role = RoleWrite { id: id(1), name: "r".into(), policies: by_name("one"), ..RoleWrite::default() };
    pair.primary.write(AclWrite::CreateRole(role.into())).unwrap();
    let global = TokenWrite { roles: by_name("r"), expires_at: Some(NOW + MINUTE), ..token(1) };
    pair.primary.write(create(global)).unwrap();
    pair.primary.write(create(TokenWrite { is_local: true, ..token(2) })).unwrap();
    assert_eq!(pair.copy_changes(), 6, "two built-in policies, another one, a role and two tokens");
    pair.assert_equal();
    let [original, copy] = [&pair.primary, &pair.copy].map(|acls| acls.token(1));
    assert_eq!((copy.secret, copy.created_at), (original.secret, original.created_at));
    assert_eq!(pair.copy.0.token(id(2)), None, "local tokens are not copied");

    assert_eq!(pair.copy_changes(), 0);
    assert_eq!(pair.primary.0.export_acls(pair.index, true), None, "nothing is sent without a change");
    pair.primary.policy(2, "two", "");
    let changes = pair.primary.0.export_acls(pair.index, true).unwrap();
    assert_eq!((changes.rows.len(), changes.objects.len()), (1, 7));
    assert_eq!(pair.copy_changes(), 1);
    pair.assert_equal();
    pair.primary.write(AclWrite::DeletePolicy(id(1))).unwrap();
    pair.primary.write(AclWrite::DeleteToken { accessor: id(1), caller: None }).unwrap();
    pair.copy_changes();
    pair.assert_equal();
}

#[test]
fn objects_can_exchange_their_names() {
    let mut pair = Pair::new();
    pair.primary.policy(1, "a", "");
    pair.primary.policy(2, "b", "");
    pair.copy_changes();
    for (number, name) in [(1, "c"), (2, "a"), (1, "b")] {
        pair.primary.write(AclWrite::UpdatePolicy(policy(number, name, "").into())).unwrap();
    }
    assert_eq!(pair.copy_changes(), 2);
    pair.assert_equal();
}

#[test]
fn token_with_a_former_secret_replaces_the_old_one() {
    let mut pair = Pair::new();
    pair.primary.write(create(token(1))).unwrap();
    pair.copy_changes();
    pair.primary.write(AclWrite::DeleteToken { accessor: id(1), caller: None }).unwrap();
    pair.primary.write(create(TokenWrite { secret: secret(1), ..token(2) })).unwrap();
    // The deletion may come after the new token, because the commands of an earlier attempt are still being written.
    let rows = pair.primary.0.export_acls(pair.index, true).unwrap().rows;
    assert_eq!(pair.copy.write(AclWrite::Copy { deleted: vec![], rows }), Ok(Answer::Done));
    assert_eq!(pair.copy.0.token(id(1)), None);
    pair.copy_changes();
    pair.assert_equal();
}

#[test]
fn local_tokens_and_built_in_objects_stay() {
    let mut pair = Pair::new();
    pair.copy_changes();
    let local = TokenWrite { is_local: true, description: "local".into(), ..token(1) };
    pair.copy.write(create(local)).unwrap();
    pair.primary.write(create(token(1))).unwrap();
    pair.primary.write(create(TokenWrite { secret: secret(1), ..token(2) })).unwrap_err();
    assert_eq!(pair.copy_changes(), 0, "the ID belongs to a local token");
    let rows = pair.primary.everything().rows;
    assert_eq!(pair.copy.write(AclWrite::Copy { deleted: vec![], rows }), Ok(Answer::NotDone));
    let deleted =
        vec![AclId::Token(id(1)), AclId::Token(ANONYMOUS), AclId::Policy(Builtin::GlobalManagement.id())];
    pair.copy.write(AclWrite::Copy { deleted, rows: vec![] }).unwrap();
    assert_eq!(&*pair.copy.token(1).description, "local");
    assert!(pair.copy.0.token(ANONYMOUS).is_some());
    assert!(pair.copy.0.policy(Builtin::GlobalManagement.id()).is_some());
    let nothing = AclExport::default().difference(&pair.copy.0);
    assert_eq!(nothing, AclDifference::default(), "these objects are never deleted");
}

#[test]
fn object_with_an_unknown_link_is_left_out() {
    let mut pair = Pair::new();
    pair.primary.policy(1, "deny", "");
    pair.primary.write(create(TokenWrite { policies: by_name("deny"), ..token(1) })).unwrap();
    let rows = pair.primary.everything().rows;
    let tokens = rows.into_iter().filter(|row| matches!(row, AclRow::Token(_))).collect();
    let copy = AclWrite::Copy { deleted: vec![], rows: tokens };
    assert_eq!(pair.copy.write(copy), Ok(Answer::NotDone));
    assert_eq!(pair.copy.0.token(id(1)), None, "without the policy, it could have more rights");
    assert!(pair.copy.0.token(ANONYMOUS).is_some());
}

/// Only the anonymous token is sent to a datacenter that may not see the secrets, or does not want to.
#[test]
fn tokens_are_optional() {
    let mut pair = Pair::new();
    pair.primary.write(create(token(1))).unwrap();
    pair.copy_changes();
    let mut export = pair.primary.0.export_acls(0, false).unwrap();
    let tokens: Vec<_> = export.rows.iter().filter(|row| matches!(row, AclRow::Token(_))).collect();
    assert_eq!(tokens, [&AclRow::Token(pair.primary.0.token(ANONYMOUS).unwrap().clone())]);
    assert_eq!(export.difference(&pair.copy.0).deleted, [AclId::Token(id(1))]);
    export.tokens_denied = "Permission denied".into();
    assert!(export.difference(&pair.copy.0).deleted.is_empty(), "the tokens may still exist");
    export.deny_tokens("Permission denied".into(), &pair.primary.0);
    assert!(export.difference(&pair.copy.0).deleted.is_empty(), "the token exists");
    export.deny_tokens("Permission denied".into(), &Default::default());
    assert_eq!(export.difference(&pair.copy.0).deleted, [AclId::Token(id(1))]);
}

#[test]
fn restored_catalog_is_copied_completely() {
    let mut pair = Pair::new();
    pair.primary.policy(1, "one", "");
    let archive = pair.primary.0.clone();
    let renamed = policy(1, "renamed", "");
    pair.primary.write(AclWrite::UpdatePolicy(renamed.into())).unwrap();
    pair.copy_changes();
    // The restored policy has a lower index than the copied one.
    pair.primary = Acls(archive);
    pair.primary.policy(2, "two", "");
    pair.primary.policy(3, "three", "");
    pair.copy_changes();
    pair.assert_equal();
}

/// Global login tokens refer to an auth method of the primary datacenter, which may have the name of one that exists
/// here.
#[test]
fn deleted_auth_method_keeps_the_tokens_of_the_primary_datacenter() {
    let mut pair = Pair::new();
    let method = AuthMethod { name: "m".into(), kind: "jwt".into(), ..AuthMethod::default() };
    pair.primary.write(AclWrite::SetAuthMethod(method.clone().into())).unwrap();
    let login = |number| TokenWrite { auth_method: "m".into(), ..token(number) };
    pair.primary.write(AclWrite::Login(login(1).into())).unwrap();
    pair.copy_changes();
    pair.copy.write(AclWrite::SetAuthMethod(method.into())).unwrap();
    pair.copy.write(AclWrite::Login(TokenWrite { is_local: true, ..login(2) }.into())).unwrap();
    pair.copy.write(AclWrite::DeleteAuthMethod { name: "m".into(), only_local: true }).unwrap();
    assert_eq!(pair.copy.0.token(id(2)), None);
    pair.assert_equal();
}

#[test]
fn expired_copies_are_left_to_the_primary_datacenter() {
    let mut pair = Pair::new();
    let expires_at = Some(NOW + MINUTE);
    pair.primary.write(create(TokenWrite { expires_at, ..token(1) })).unwrap();
    pair.copy_changes();
    assert_eq!(pair.copy.0.next_token_expiry(true), None);
    let expires_at = Some(NOW + 2 * MINUTE);
    pair.copy.write(create(TokenWrite { is_local: true, expires_at, ..token(2) })).unwrap();
    assert_eq!(pair.copy.0.next_token_expiry(true), expires_at);
    assert_eq!(pair.copy.0.next_token_expiry(false), Some(NOW + MINUTE));
}
