//! Tests of the decisions, with a catalog of the primary datacenter `dc1` to which they apply the writes.

mod address;
mod connect_back;
mod ephemeral;
mod https;
mod invite;
mod join;
mod progress;
mod remove;
mod rotation;
mod secrets;
mod services;
mod sign;
mod validity;

use uuid::Uuid;

use lictor_catalog::{
    AgentsAuthority, Catalog, Check, Command, HostAgent, HostRole, HostWrite, Invitation, Links, NewHost,
    Node, Register, Secret, Text, Token, acl::Builtin,
};

/// The time at which all hosts have joined, in nanoseconds since 1970.
const NOW: u64 = 1_000_000_000_000;

/// Returns an ID that depends only on a name of up to 16 bytes.
fn id(name: &str) -> Uuid {
    Uuid::from_slice(format!("{name:_<16}").as_bytes()).unwrap()
}

fn secret(name: &str) -> Secret {
    Secret(id(name).to_string().into())
}

fn apply(catalog: &mut Catalog, write: HostWrite) {
    catalog.apply(Command::Host(write.into())).0.unwrap();
}

/// Returns a catalog without an authority.
///
/// - Its invitations have the IDs `id("ROLE DATACENTER")`.
/// - `oak` is a server of `dc1`, `ash` is a client agent there, and `elm` was one until its removal.
/// - `fir` is a server of `dc2`. Its token for replication has the secret `secret("fir copies")`.
/// - The token of each host has the secret `secret(NODE)`.
fn hosts() -> Catalog {
    let mut catalog = Catalog::default();
    for (name, role, datacenter, nodes) in [
        ("client dc1", HostRole::Client, "dc1", &["ash", "elm"][..]),
        ("server dc1", HostRole::Server, "dc1", &["oak"]),
        ("client dc2", HostRole::Client, "dc2", &[]),
        ("server dc2", HostRole::Server, "dc2", &["fir"]),
        ("datacenter dc3", HostRole::Datacenter, "dc3", &[]),
    ] {
        let invitation = Invitation {
            id: id(name),
            role,
            datacenter: datacenter.into(),
            uses_left: 3,
            returns_left: 3,
            expires_at: NOW + 1,
            ..Invitation::default()
        };
        apply(&mut catalog, HostWrite::Invite { invitation, now: NOW });
        for node in nodes {
            let replication = (id(&format!("{node} copies id")), secret(&format!("{node} copies")));
            let host = NewHost {
                node: Text::from(*node),
                accessor: id(&format!("{node} id")),
                secret: secret(node),
                replication: (datacenter != "dc1").then_some(replication),
                now: NOW,
                agent: None,
            };
            apply(&mut catalog, HostWrite::Join { invitation: id(name), host, is_name_taken: false });
        }
    }
    apply(&mut catalog, removal("dc1", "elm", false));
    catalog
}

/// Returns the catalog of [`hosts`] with an authority that has no key.
fn hosts_with_authority() -> Catalog {
    let mut catalog = hosts();
    apply(&mut catalog, HostWrite::CreateAuthority(AgentsAuthority::default()));
    catalog
}

/// Returns a token with the policy for global management.
fn administrator() -> Token {
    let links = Links { policies: vec![Builtin::GlobalManagement.id()], ..Links::default() };
    Token { links, ..Token::default() }
}

fn removal(datacenter: &str, node: &str, returns_use: bool) -> HostWrite {
    HostWrite::Remove { datacenter: datacenter.into(), node: node.into(), returns_use }
}

/// Admits a host to `dc1` under the name of a removed one, a nanosecond after all other joins.
fn join_as_successor(catalog: &mut Catalog, role: HostRole, node: &str) {
    let invitation = Invitation {
        id: id("successors"),
        role,
        datacenter: "dc1".into(),
        uses_left: 1,
        expires_at: u64::MAX,
        ..Invitation::default()
    };
    apply(catalog, HostWrite::Invite { invitation, now: NOW });
    let host = NewHost {
        node: node.into(),
        accessor: id("successor id"),
        secret: secret("successor"),
        replication: None,
        now: NOW + 1,
        agent: Some(HostAgent::default()),
    };
    apply(catalog, HostWrite::Join { invitation: id("successors"), host, is_name_taken: false });
}

/// Registers a node at 10.0.0.5 with one check.
fn register(catalog: &mut Catalog, name: &str, check_id: &str) {
    let node = Node { name: name.into(), address: "10.0.0.5".into(), ..Node::default() };
    let checks = vec![Check { node: name.into(), id: check_id.into(), ..Check::default() }];
    catalog.apply(Command::Register(Register { node, checks, ..Register::default() }.into())).0.unwrap();
}
