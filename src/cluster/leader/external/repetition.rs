//! Lets a repeated registration keep the status that the leader has found.
//!
//! The leader changes the command before it proposes it. So applying it depends on no setting, and on no version.

use super::{
    selection::{is_left_to_esm, is_marked, is_selected, is_unchecked, refusal},
    stored,
};
use lictor_catalog::{Catalog, Check, Command, NodeEntry, Op, RowVerb, Text, fold};

/// Maximum number of instances that a check names as its former owners. The earliest are left out.
const OWNERS_MAX: usize = 10;

/// Returns whether a command writes a check with a definition.
pub fn has_definitions(command: &Command) -> bool {
    match command.without_rights() {
        Command::Register(register) => register.checks.iter().any(|check| check.definition.is_some()),
        Command::Txn(ops) => ops.iter().any(|op| match op {
            Op::Check { verb: RowVerb::Set | RowVerb::Cas, check } => check.definition.is_some(),
            _ => false,
        }),
        _ => false,
    }
}

/// Gives the checks in a command their stored status and output, if the servers run them and their target stays.
pub fn keep_results(command: &mut Command, catalog: &Catalog) {
    if is_left_to_esm(catalog) {
        return;
    }
    match command {
        Command::Permitted { command, .. } => keep_results(command, catalog),
        Command::Register(register) => {
            let node = register.node.name.clone();
            let stays_marked = register.skip_node_update || is_marked(&register.node);
            register.checks.iter_mut().for_each(|check| keep_result(&node, check, catalog, stays_marked));
        }
        Command::Txn(ops) => {
            let unmarked = |op: &Op| match op {
                Op::Node { verb: RowVerb::Set | RowVerb::Cas, node } if !is_marked(node) => {
                    Some(node.name.clone())
                }
                _ => None,
            };
            let unmarked: Vec<Text> = ops.iter().filter_map(unmarked).collect();
            for op in ops {
                if let Op::Check { verb: RowVerb::Set | RowVerb::Cas, check } = op {
                    let stays_marked = !unmarked.iter().any(|node| node.eq_ignore_ascii_case(&check.node));
                    let node = check.node.clone();
                    keep_result(&node, check, catalog, stays_marked);
                }
            }
        }
        _ => {}
    }
}

fn keep_result(node: &str, check: &mut Check, catalog: &Catalog, stays_marked: bool) {
    let Some(entry) = catalog.node(&fold(node)) else { return };
    let id = check.id.clone();
    let Some(former) = entry.find_checks([&*id]).into_values().next() else {
        return;
    };
    let Some(probe) = former.definition.as_deref().and_then(stored::parse) else { return };
    note_former_owners(check, former, entry);
    let has_same_target =
        check.definition.as_deref().and_then(stored::parse).is_some_and(|new| new.kind == probe.kind);
    if !has_same_target || !former.service_id.eq_ignore_ascii_case(&check.service_id) {
        return;
    }
    check.interval = former.interval.clone();
    if stays_marked && is_selected(entry) {
        check.output = former.output.clone();
        // Only a registration can change the status of a check that the leader refuses to run.
        if refusal(former).is_none() {
            check.status = former.status.clone();
        }
    }
}

/// The ID of a check is unique on its node. So a second instance takes the check away from the first, which then passes.
fn note_former_owners(check: &mut Check, former: &Check, entry: &NodeEntry) {
    let mut owners = stored::former_owners(former.definition.as_deref().unwrap_or_default());
    owners.retain(|owner| is_unchecked(entry, owner));
    owners.insert(0, former.service_id.to_string());
    owners.retain(|owner| !owner.is_empty() && !owner.eq_ignore_ascii_case(&check.service_id));
    owners.truncate(OWNERS_MAX);
    if let Some(definition) = check.definition.as_mut().filter(|_| !owners.is_empty()) {
        *definition = stored::with_former_owners(definition, owners).into();
    }
}
