//! The rule for signed zones: no parent of a name that exists is NXDOMAIN, because resolvers would deny the name, too.

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::json;

use crate::{
    api::Api,
    support::{DEADLINE, exchange_udp, lictor_path, piped, query_with_edns, run},
    world::{Host, PRIMARY, World},
};

/// Returns whether a host can sign. The servers of the primary datacenter cannot, because they transfer the zone.
pub fn can_sign(host: &Host) -> bool {
    !host.is_server || host.datacenter != PRIMARY
}

/// Creates a key for a host, and returns the configuration with which its agent signs.
pub fn configure(host: &Host) -> String {
    let path = host.folder.join("zone.pem");
    run(piped(lictor_path()).args(["dns", "key", "create"]).arg(&path)).success();
    format!("lictor {{ dns {{ dnssec {{ key_file = {path:?} }} }} }}")
}

/// Checks the parents of names at one signing agent of each role. Only a server knows all prepared queries.
pub fn check_parents(world: &mut World) {
    for is_server in [false, true] {
        let signers = world.all().into_iter().filter(|at| can_sign(&world.hosts[*at]));
        let with_role = Vec::from_iter(signers.filter(|at| world.hosts[*at].is_server == is_server));
        if let Some(at) = fastrand::choice(with_role) {
            check_parents_at(world, world.api(at));
        }
    }
}

/// Gives a prepared query, a tag and a node a random name with dots, and asks an agent for all their parents.
fn check_parents_at(world: &mut World, api: Api) {
    let labels = Vec::from_iter((0..fastrand::u8(2..4)).map(|_| format!("n{}", fastrand::u16(..))));
    let name = labels.join(".");
    let instance =
        json!({"Node": name, "Address": "192.0.2.9", "Service": {"Service": "dotted", "Tags": [name]}});
    let query = json!({"Name": name, "Service": {"Service": "dotted"}});
    world.wait("a node with dots", |_| api.put("/v1/catalog/register", &instance.to_string()));
    world.wait("a prepared query with dots", |_| api.send("POST", "/v1/query", &query.to_string()));
    for form in ["NAME.node", "NAME.dotted.service", "NAME.query", "_NAME._tcp.query"] {
        let name = format!("{}.consul.", form.replace("NAME", &name));
        world.wait(&name, |_| match api.ask(&name, RecordType::SRV)?.metadata.response_code {
            ResponseCode::NoError => Ok(()),
            code => Err(code.to_string()),
        });
        check_parents_of(api, &name);
    }
}

pub fn check_parents_of(api: Api, name: &str) {
    for parent in name.match_indices('.').map(|(at, _)| &name[at + 1..]).filter(|parent| !parent.is_empty()) {
        let mut query = query_with_edns(parent, RecordType::A);
        query.edns.as_mut().unwrap().set_dnssec_ok(true);
        let code = exchange_udp((api.0, 8600).into(), &query, DEADLINE).unwrap().metadata.response_code;
        assert_eq!(code, ResponseCode::NoError, "{name} exists, but its parent {parent} is denied");
    }
}
