//! Decides whether a host gets a certificate.

use uuid::Uuid;

use lictor_catalog::{AgentsAuthority, Catalog, HostIdentity, Secret, Text};

/// What a host says about itself when it requests a certificate.
#[derive(Clone, Copy)]
pub struct Claim<'a> {
    /// Secret of the token of the host.
    pub token: &'a Secret,
    pub node: &'a str,
    pub is_server: bool,
}

/// The permission to sign a certificate for a host.
pub struct Permit<'a> {
    pub authority: &'a AgentsAuthority,
    /// Accessor ID of the token, by which servers recognize the certificate after a removal.
    pub accessor: Uuid,
    pub host: &'a HostIdentity,
}

/// Why a host gets no certificate.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum SignError {
    #[error("the servers do not know the token of this host")]
    UnknownHost,
    #[error("this host was removed; it needs a new invitation")]
    Removed,
    /// The host has joined with this name and role, and now claims others.
    #[error("this host was invited with node_name = {node:?} and server = {is_server}")]
    OtherIdentity { node: Text, is_server: bool },
    #[error(
        "the servers have stored another key for this host; restore keys/host.key, or run `lictor remove` for it on another host, and invite it again"
    )]
    OtherKey,
    #[error("the servers have not stored the key of this host yet")]
    NoKey,
    #[error("the catalog has no authority for agents")]
    NoAuthority,
    /// The signing request, the authority or the clock cannot be used.
    #[error("{0}")]
    Certificate(String),
}

/// Checks that a token is that of a host, whose name and role are those with which it has joined.
pub fn check<'a>(catalog: &'a Catalog, claim: Claim) -> Result<Permit<'a>, SignError> {
    let token = catalog.token_by_secret(&claim.token.0).ok_or(SignError::UnknownHost)?;
    let host = token.host.as_deref().filter(|host| !host.is_for_replication).ok_or(SignError::UnknownHost)?;
    if host.is_removed {
        return Err(SignError::Removed);
    }
    if !host.node.eq_ignore_ascii_case(claim.node) || host.is_server != claim.is_server {
        return Err(SignError::OtherIdentity { node: host.node.clone(), is_server: host.is_server });
    }
    let authority = catalog.agents_authority().ok_or(SignError::NoAuthority)?;
    // During a rotation, the secret may be that of the token's copy.
    let own = catalog
        .host_tokens(&host.datacenter, &host.node)
        .find(|it| it.host.as_ref().is_some_and(|it| !it.is_for_replication));
    Ok(Permit { authority, accessor: own.map_or(token.accessor, |own| own.accessor), host })
}
