//! Fuzz target for the bodies of policies, roles and tokens.

use hyper::Method;
use uuid::Uuid;

use super::{
    encode::Secrets,
    request::{Chosen, Kind, Request, Target},
};
use crate::http::v1::fuzz::check_outcome;
use lictor_catalog::{ANONYMOUS, AclWrite, Catalog, Command, acl::DefaultPolicy};

/// Creates each kind of object from a body. The catalog must stay consistent.
pub fn body(body: &[u8]) -> bool {
    let chosen = Chosen { id: Uuid::from_u128(1 << 64), secret: Uuid::from_u128(2 << 64), now: 1 << 60 };
    let created = [Kind::Policy, Kind::Role, Kind::Token].map(|kind| {
        let request = Request {
            target: Target::One(kind),
            method: &Method::PUT,
            rest: "",
            query: &Default::default(),
            body,
            caller: ANONYMOUS,
            secrets: Secrets::Shown,
            agent: "oak",
            default_policy: DefaultPolicy::Deny,
            down_policy: Default::default(),
        };
        let mut catalog = Catalog::default();
        let Some(change) = check_outcome(request.change(&catalog, &chosen)) else { return false };
        let _outcomes = [AclWrite::prepare(1), change.write].map(|write| catalog.apply(Command::Acl(write)));
        catalog.assert_consistent();
        true
    });
    created.contains(&true)
}
