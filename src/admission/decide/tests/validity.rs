//! Tests of whether an agent may act as its host.

use super::{hosts, join::member, secret};
use crate::decide::{join::Situation, validity::Finding};
use lictor_gossip::{Members, Status};

#[test]
fn server_examines_only_the_hosts_of_its_datacenter() {
    for (token, datacenter, expected) in [
        ("fir", "dc2", Finding::Alone { node: "fir".into() }),
        ("fir", "dc1", Finding::Unknown),
        ("fir copies", "dc2", Finding::Unknown),
        ("unknown", "dc1", Finding::Unknown),
        ("elm", "dc1", Finding::Removed),
    ] {
        let situation =
            Situation { datacenter: &datacenter.into(), catalog: &hosts(), members: &Members::new() };
        assert_eq!(situation.examine(&secret(token), [10, 0, 0, 1].into()), expected, "{token}");
    }
}

#[test]
fn duplicate_is_a_living_member_with_the_same_name_at_another_address() {
    for (status, address, node_id, is_duplicate) in [
        (Status::Alive, "10.0.0.2:8301", "own", true),
        (Status::Failed, "10.0.0.2:8301", "own", false),
        (Status::Alive, "10.0.0.1:8301", "own", false),
        (Status::Alive, "10.0.0.2:8301", "other", true),
    ] {
        let members = Members::from_iter([member("ash", address, status, &[("id", node_id)])]);
        let situation = Situation { datacenter: &"dc1".into(), catalog: &hosts(), members: &members };
        let finding = situation.examine(&secret("ash"), [10, 0, 0, 1].into());
        assert_eq!(
            matches!(finding, Finding::Duplicate { .. }),
            is_duplicate,
            "{status} {address} {node_id}"
        );
    }
}
