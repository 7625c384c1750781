//! Decides who may invite and remove servers. They learn all secrets, so the right `acl:write` is not enough.

use lictor_catalog::{Catalog, Token, acl::Builtin};

/// Error if a token lacks the policy for global management.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "Permission denied: servers and other datacenters need a token with the policy {}",
    Builtin::GlobalManagement.name()
)]
pub struct NeedsManagement;

/// Checks that a token, or one of its roles, has the policy for global management.
pub fn check_management(catalog: &Catalog, token: &Token) -> Result<(), NeedsManagement> {
    let of_roles = token.roles.iter().filter_map(|id| Some(&catalog.role(*id)?.links));
    let mut all_links = [&token.links].into_iter().chain(of_roles);
    match all_links.any(|links| links.policies.contains(&Builtin::GlobalManagement.id())) {
        true => Ok(()),
        false => Err(NeedsManagement),
    }
}
