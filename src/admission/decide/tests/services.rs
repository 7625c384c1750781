//! Tests of who may change the services of a host.

use serde_json::json;

use super::{apply, hosts};
use crate::decide::services::HostBody;
use lictor_catalog::Token;

#[test]
fn change_needs_valid_names_and_a_host_that_the_caller_could_invite() {
    let mut catalog = hosts();
    let token = Token::default();
    let most_names = Vec::from_iter((0..256).map(|number| format!("web{number}")));
    let body: HostBody = serde_json::from_value(json!({"Services": most_names})).unwrap();
    let write = body.write(&catalog, &token, "dc1", ("dc1", "ash")).unwrap();
    apply(&mut catalog, write);

    for (body, primary, node, expected) in [
        (json!({}), "dc1", "ash", "found nothing"),
        (json!({"Services": ["consul"]}), "dc1", "ash", "is that of the servers"),
        (json!({"Services": ["db"], "Add": true}), "dc1", "ash", "expected at most"),
        (json!({"Services": ["db"]}), "dc1", "elm", "has no invited host"),
        (json!({"Services": ["db"]}), "dc1", "oak", "Permission denied"),
        (json!({"Services": ["db"]}), "dc2", "ash", "Permission denied"),
    ] {
        let body: HostBody = serde_json::from_value(body).unwrap();
        let error = body.write(&catalog, &token, primary, ("dc1", node)).unwrap_err();
        assert!(error.to_string().contains(expected), "{expected}: {error}");
    }
}
