//! Finds the instances of a node that have certain checks, without reading all of its instances.

use std::{collections::BTreeSet, sync::Arc};

use super::node_instances::NodeInstances as Instances;
use crate::{Instance, Key, fold_key};

/// Lower-cased IDs of the checks of a node's instances, each with the ID of its instance. It is built by the first
/// write to a node with many instances. Other nodes do without it, which saves memory.
#[derive(Clone, Default)]
pub(crate) struct CheckOwners(Option<imbl::OrdSet<(Key, Key)>>);

/// Number of instances from which a node has the index.
const INSTANCES_MIN: usize = 64;

impl CheckOwners {
    /// Records that the instance `id` was added, replaced or removed. `instances` already contains the change.
    pub(crate) fn update(&mut self, instances: &Instances, id: &str, former: Option<&Instance>) {
        let Some(owners) = &mut self.0 else {
            if instances.len() >= INSTANCES_MIN {
                self.0 = Some(instances.iter().flat_map(|it| entries(Some(it))).collect());
            }
            return;
        };
        let current = instances.get(id).map(|instance| &**instance);
        if entries(former).ne(entries(current)) {
            entries(former).for_each(|entry| drop(owners.remove(&entry)));
            owners.extend(entries(current));
        }
    }

    /// Returns at least the instances that have one of these checks, sorted by ID. `checks` are lower-cased IDs.
    pub(crate) fn candidates<'a>(
        &self,
        instances: &'a Instances,
        checks: &mut dyn Iterator<Item = &str>,
    ) -> Vec<&'a Arc<Instance>> {
        let Some(owners) = &self.0 else { return instances.iter().collect() };
        let mut ids = BTreeSet::new();
        for check in checks {
            let following = owners.range((Key::from(check), Key::default())..);
            ids.extend(following.take_while(|(found, _)| **found == *check).map(|(_, id)| id));
        }
        ids.into_iter().filter_map(|id| instances.get(id)).collect()
    }
}

fn entries(instance: Option<&Instance>) -> impl Iterator<Item = (Key, Key)> {
    let checks = instance.into_iter().flat_map(|it| it.checks.iter().map(move |check| (check, it)));
    checks.map(|(check, instance)| (fold_key(&check.id), fold_key(&instance.service.id)))
}

#[cfg(test)]
mod tests {
    use crate::{Catalog, Check, Command, Node, Register, Service, Target};

    fn register(catalog: &mut Catalog, service: &str, check: &str) {
        let node = Node { name: "oak".into(), ..Node::default() };
        let checks = vec![Check { id: check.into(), service_id: service.into(), ..Check::default() }];
        let service = Some(Service { id: service.into(), name: "web".into(), ..Service::default() });
        let register = Register { node, service, checks, ..Register::default() };
        catalog.apply(Command::Register(Box::new(register))).0.unwrap();
    }

    #[test]
    fn only_the_owner_of_a_check_is_read_on_a_large_node() {
        let owners = |catalog: &Catalog, check: &str| {
            let entry = catalog.node("oak").unwrap();
            let found = entry.check_owners.candidates(&entry.instances, &mut [check].into_iter());
            found.into_iter().map(|it| it.service.id.to_lowercase()).collect::<Vec<_>>()
        };
        let mut catalog = Catalog::default();
        (0..100).for_each(|number| register(&mut catalog, &format!("S{number}"), &format!("C{number}")));
        assert_eq!([owners(&catalog, "c1"), owners(&catalog, "c99")], [["s1"], ["s99"]]);
        register(&mut catalog, "s2", "c1");
        assert_eq!(owners(&catalog, "c1"), ["s2"], "the check has moved");
        assert_eq!(catalog.node("oak").unwrap().all_checks().count(), 100);
        let target = Target::Service("s2".into());
        catalog.apply(Command::Deregister { node: "oak".into(), target }).0.unwrap();
        assert!(owners(&catalog, "c1").is_empty() && owners(&catalog, "c2").is_empty());
    }
}
