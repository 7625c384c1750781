//! Judges services whose checks select a role: standby is no failure, but a wrong number of holders is.

use std::{collections::BTreeMap, fmt};

use crate::{Catalog, Health, HealthCounts, Holders, Instance, ServiceEntry, Text, fold};

/// A role that has no holder, or several instead of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleFault {
    pub service: Text,
    /// Name of the role in lower case.
    pub role: String,
    /// Number of the candidates that have no critical check.
    pub holders: usize,
}

impl Instance {
    /// Returns the health that operators see. It ignores a check that only says that the instance is on standby.
    pub fn health_without_role(&self) -> Health {
        if self.health != Health::Critical || self.service.role().is_none() {
            return self.health;
        }
        let own = self.checks.iter().filter(|check| !self.service.excuses(check));
        let counted = self.node_checks.iter().chain(own);
        counted.map(|check| check.status.health()).max().unwrap_or(Health::Passing)
    }
}

impl Catalog {
    /// Counts the instances of a service by [`Instance::health_without_role`].
    pub fn counts_without_roles(&self, service: &ServiceEntry) -> HealthCounts {
        if self.failing.candidates.contains_key(service.key()) {
            service.instances().map(|instance| instance.health_without_role()).collect()
        } else {
            *service.health_counts()
        }
    }

    /// Returns the roles of all services that have a wrong number of holders.
    pub fn role_faults(&self) -> impl Iterator<Item = RoleFault> {
        self.failing.candidates.keys().flat_map(|service| self.role_faults_of(service))
    }

    /// Returns the roles of one service, named in lower case, that have a wrong number of holders. Candidates in
    /// maintenance do not count. If the others disagree about the number, the strictest one decides.
    pub fn role_faults_of(&self, key: &str) -> Vec<RoleFault> {
        let Some(service) = self.service(key).filter(|_| self.failing.candidates.contains_key(key)) else {
            return Vec::new();
        };
        let mut roles = BTreeMap::new();
        for instance in service.instances().filter(|instance| !instance.is_in_maintenance()) {
            let Some(role) = instance.service.role() else { continue };
            let (expected, holders) = roles.entry(fold(role.name)).or_insert((role.holders, 0));
            *expected = role.holders.min(*expected);
            *holders += usize::from(instance.health != Health::Critical);
        }
        roles.retain(|_, found| matches!(found, (Holders::One, 0 | 2..) | (Holders::Many, 0)));
        let faults = roles.into_iter().map(|(role, (_, holders))| RoleFault {
            service: service.name().clone(),
            role: role.into_owned(),
            holders,
        });
        faults.collect()
    }
}

impl fmt::Display for RoleFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RoleFault { role, holders, .. } = self;
        match holders {
            0 => write!(f, "no instance holds the role {role:?}"),
            _ => write!(f, "several instances hold the role {role:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Check, Command, ListRange, Node, Register, Service, Status, Target, View};

    /// The columns are `lictor-role-holders`, the checks of two candidates, and the expected numbers of passing instances,
    /// of failing checks, and of holders if that is a fault. A check is critical unless it names a status.
    const CASES: &str = "
        one  | role=passing            | role                        | 2 0 -
        one  | role                    | role                        | 2 0 0
        one  | role=passing            | role=passing                | 2 0 2
        typo | role=passing            | role=passing                | 2 0 2
        one  | role=passing            | role=warning                | 1 1 2
        one  | role=passing            | role port                   | 1 1 -
        one  | role=passing            | role serfHealth             | 1 1 -
        one  | role=passing serfHealth | role=passing                | 1 1 -
        one  | role=passing port       | role                        | 1 1 0
        one  | role                    | _service_maintenance:db     | 1 1 0
        one  | _node_maintenance       | _service_maintenance:db     | 0 2 -
        many | role=passing            | role=passing                | 2 0 -
        many | role                    | role                        | 2 0 0
        any  | role                    | role                        | 2 0 -";

    fn register(catalog: &mut Catalog, node: &str, meta: &[(&str, &str)], checks: &str) {
        let check = |word: &str| {
            let (id, status) = word.split_once('=').unwrap_or((word, "critical"));
            let service_id = if ["serfHealth", "_node_maintenance"].contains(&id) { "" } else { "db" }.into();
            Check { id: id.into(), status: status.into(), service_id, ..Check::default() }
        };
        let meta = Some(meta.iter().map(|(key, value)| (Text::from(*key), Text::from(*value))).collect());
        let register = Register {
            node: Node { name: node.into(), address: "10.0.0.1".into(), ..Node::default() },
            service: Some(Service { id: "db".into(), name: "db".into(), meta, ..Service::default() }),
            checks: checks.split_whitespace().map(check).collect(),
            ..Register::default()
        };
        catalog.apply(Command::Register(register.into())).0.unwrap();
    }

    fn numbers(catalog: &Catalog) -> String {
        catalog.assert_failing_consistent();
        let view = View::new(Arc::new(catalog.clone()), None);
        let range = ListRange { limit: 9, ..ListRange::default() };
        let services = view.overview().services(range);
        let counts = services.items[0].1;
        assert_eq!(services.failing, usize::from(counts.is_failing()));
        for status in [Status::Critical, Status::Warning] {
            let all = view.nodes().flat_map(|entry| view.checks_on(entry));
            let listed = view.failing_checks(&status).flat_map(|(_, checks)| checks);
            assert_eq!(listed.count(), all.filter(|check| check.status == status).count(), "{status:?}");
        }
        let holders = catalog.role_faults().next().map_or("-".into(), |fault| fault.holders.to_string());
        format!("{} {} {holders}", counts.passing, view.overview().failing_checks(range).total)
    }

    #[test]
    fn only_the_check_of_a_role_is_excused() {
        for case in CASES.trim().lines() {
            let [holders, oak, ash, expected] = Vec::from_iter(case.split('|').map(str::trim))[..] else {
                panic!("{case}")
            };
            let meta =
                [("lictor-role", "primary"), ("lictor-role-check", "role"), ("lictor-role-holders", holders)];
            let mut catalog = Catalog::default();
            register(&mut catalog, "oak", &meta, oak);
            register(&mut catalog, "ash", &meta, ash);
            assert_eq!(numbers(&catalog), expected, "{case}");
        }
    }

    #[test]
    fn role_begins_and_ends_with_its_metadata() {
        let role = [("lictor-role", "primary")];
        let mut catalog = Catalog::default();
        register(&mut catalog, "oak", &[], "service:db");
        register(&mut catalog, "oak", &role, "");
        assert_eq!(numbers(&catalog), "1 0 0");
        register(&mut catalog, "oak", &[], "");
        assert_eq!(numbers(&catalog), "0 1 -");
        register(&mut catalog, "ash", &role, "service:db");
        catalog.apply(Command::Deregister { node: "ash".into(), target: Target::Node }).0.unwrap();
        assert_eq!(numbers(&catalog), "0 1 -");
    }
}
