//! The rule of all sources: compares the wanted instances with the registered ones. It does no I/O.

use std::collections::BTreeMap;

use lictor_catalog::{Check, Key, Service};
use lictor_local::Copied;

/// Instances by their ID in lower case.
pub type Instances = BTreeMap<Key, Copied>;

#[derive(Debug, PartialEq)]
pub enum Step<'a> {
    Register(&'a Copied),
    /// Only the health differs.
    SetHealth(&'a Copied),
    Remove(&'a Copied),
    /// Another source has registered something with the same ID, which stays.
    Refuse(&'a Copied),
}

/// Returns the steps after which a source has the wanted instances. `own` are those that it has registered. Removals come
/// last, so that a service has instances while all of them are replaced.
pub fn plan<'a>(
    wanted: &'a Instances,
    own: &'a Instances,
    is_taken: &dyn Fn(&Copied) -> bool,
) -> Vec<Step<'a>> {
    let changes = wanted.iter().filter_map(|(id, wanted)| match own.get(id) {
        _ if is_taken(wanted) => Some(Step::Refuse(wanted)),
        Some(own) if is_same_service(&wanted.service, &own.service) && wanted.probes == own.probes => {
            (!is_same_health(&wanted.health, &own.health)).then_some(Step::SetHealth(wanted))
        }
        _ => Some(Step::Register(wanted)),
    });
    let is_gone = |id: &Key| wanted.get(id).is_none_or(is_taken);
    changes.chain(own.iter().filter(|(id, _)| is_gone(id)).map(|(_, own)| Step::Remove(own))).collect()
}

fn is_same_service(wanted: &Service, own: &Service) -> bool {
    let Service { created, modified, virtual_address, .. } = *own;
    Service { created, modified, virtual_address, ..wanted.clone() } == *own
}

fn is_same_health(wanted: &Check, own: &Check) -> bool {
    (&wanted.id, &wanted.status, &wanted.output) == (&own.id, &own.status, &own.output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::Status;

    /// `a80+` is the instance `a` with port 80, which is healthy.
    fn instances(text: &str, modified: u64) -> Instances {
        let instance = |word: &str| {
            let (id, port) = (Key::from(&word[..1]), word[1..3].parse().unwrap());
            let status = if word.ends_with('+') { Status::Passing } else { Status::Critical };
            let service = Service { id: id.clone(), port, modified, ..Service::default() };
            (id, Copied { service, health: Check { status, modified, ..Check::default() }, probes: vec![] })
        };
        text.split_whitespace().map(instance).collect()
    }

    #[test]
    fn only_differences_are_written_and_removals_come_last() {
        for (wanted, own, expected) in [
            ("a80+ b80-", "a80+ b80-", ""),
            ("a80+ b80+", "a80+ b80-", "health b"),
            ("a81-", "a80+", "register a"),
            ("b80+", "a80+", "register b, remove a"),
            ("a80+ x80+", "", "register a, refuse x"),
            ("x80+", "x80+", "refuse x, remove x"),
        ] {
            let (wanted, own) = (instances(wanted, 0), instances(own, 7));
            let steps =
                plan(&wanted, &own, &|it| &*it.service.id == "x").into_iter().map(|step| match step {
                    Step::Register(it) => format!("register {}", it.service.id),
                    Step::SetHealth(it) => format!("health {}", it.service.id),
                    Step::Remove(it) => format!("remove {}", it.service.id),
                    Step::Refuse(it) => format!("refuse {}", it.service.id),
                });
            assert_eq!(steps.collect::<Vec<_>>().join(", "), expected);
        }
    }
}
