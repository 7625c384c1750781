//! Limits what the checks of a registration copy. Each check contains the name of its node, and the ID, name and tags of
//! its service. So a small request could need gigabytes in snapshots and responses.

use std::iter::{once, repeat_n};

use hyper::StatusCode;

use crate::http::response::HttpError;
use lictor_catalog::{Catalog, Register, Service, Text, fold};
use lictor_check::ServiceDefinition;

/// Maximum size of the copies. A larger registration is rejected.
const BYTES_MAX: usize = 32 << 20;
/// What each copied text costs in addition to its bytes.
const TEXT_BYTES: usize = 8;

/// Checks a registration in the catalog. The stored checks of its service count, too.
///
/// # Errors
/// If the copies are too large.
pub fn check_registration(register: &Register, catalog: &Catalog) -> Result<(), HttpError> {
    let (entry, own) = (catalog.node(&fold(&register.node.name)), register.service.as_ref());
    let stored = |id: &str| entry?.instance(&fold(id));
    let new = register.checks.iter().map(|check| {
        let own = own.filter(|own| own.id.eq_ignore_ascii_case(&check.service_id));
        own.or_else(|| Some(&stored(&check.service_id)?.service))
    });
    let kept = own.and_then(|own| stored(&own.id)).map_or(0, |instance| instance.checks.len());
    check(
        new.chain(repeat_n(own, kept))
            .flat_map(|service| once(&register.node.name).chain(service.into_iter().flat_map(copied_texts))),
    )
}

/// Checks a service that is registered on this agent.
///
/// # Errors
/// If the copies are too large.
pub fn check_definition(definition: &ServiceDefinition) -> Result<(), HttpError> {
    check(repeat_n(&definition.service, definition.checks.len()).flat_map(copied_texts))
}

fn copied_texts(service: &Service) -> impl Iterator<Item = &Text> {
    [&service.id, &service.name].into_iter().chain(service.tags.iter())
}

fn check<'a>(mut texts: impl Iterator<Item = &'a Text>) -> Result<(), HttpError> {
    if texts.try_fold(BYTES_MAX, |left, text| left.checked_sub(TEXT_BYTES + text.len())).is_some() {
        return Ok(());
    }
    let text = format!(
        "Registration has too many checks for the size of its names and tags: each check copies them, and all copies may have at most {BYTES_MAX} bytes"
    );
    Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text))
}
