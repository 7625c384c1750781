//! Turns a backup into the catalog of an isolated datacenter, for a drill. It does no I/O.

use super::SERVER_SERVICE;
use lictor_catalog::{AclRow, AnyRecord, Catalog, Links, Mismatch, Row, SERF_HEALTH, Token, acl::Builtin};

/// Returns the backup without its authorities and without any reason to contact another machine. `admin` becomes a management
/// token.
pub fn isolate(backup: &Catalog, admin: Token) -> Result<Catalog, Mismatch> {
    let admin = Token {
        description: "Management token of a trial restore".into(),
        links: Links { policies: vec![Builtin::GlobalManagement.id()], ..Links::default() },
        created: backup.index(),
        modified: backup.index(),
        ..admin
    };
    let rows = backup.rows().filter_map(isolate_row);
    Catalog::from_rows(rows.chain([Row::Acl(AclRow::Token(admin.into()))]).map(Ok))
}

/// Adds the mesh authority of the new server to an isolated backup. A restore skips the config entries of a snapshot without one.
pub(crate) fn with_mesh_of(isolated: &Catalog, current: &Catalog) -> Result<Catalog, Mismatch> {
    let mesh = current
        .rows()
        .filter(|row| matches!(row, Row::Record(AnyRecord::CaRoots(_) | AnyRecord::CaState(_))));
    Catalog::from_rows(isolated.rows().chain(mesh).map(Ok))
}

fn isolate_row(mut row: Row) -> Option<Row> {
    let services = match &mut row {
        // The new server creates its own authorities. Without a policy, it runs no external check.
        Row::DatacenterId(_)
        | Row::Record(
            AnyRecord::AgentsAuthority(_)
            | AnyRecord::CaRoots(_)
            | AnyRecord::CaState(_)
            | AnyRecord::Invitations(_)
            | AnyRecord::Federation(_)
            | AnyRecord::Inheritance(_)
            | AnyRecord::Outbox(_)
            | AnyRecord::ExternalPolicy(_),
        ) => return None,
        // Servers call the hosts that have such a token, and expect their datacenters.
        Row::Acl(AclRow::Token(token)) if token.host.is_some() => return None,
        Row::Group { name, .. } if name.eq_ignore_ascii_case(SERVER_SERVICE) => return None,
        Row::Node(entry) => {
            // Without this check, a node keeps its health, and the leader does not remove it for lack of an agent.
            entry.checks.retain(|check| *check.id != *SERF_HEALTH);
            &mut entry.services
        }
        Row::MoreServices(services) => services,
        _ => return Some(row),
    };
    services.retain(|instance| !instance.service.name.eq_ignore_ascii_case(SERVER_SERVICE));
    Some(row)
}
