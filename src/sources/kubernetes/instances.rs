//! Turns a Kubernetes service into instances.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use super::{
    objects::Object,
    ports::{Lack, ServicePorts},
    targets::{EXTERNAL_NAME, Exposure, Source, Targets, exposure},
};
use crate::{
    instance::{self, invalid},
    plan::Instances,
};
use lictor_catalog::{Key, Locality, Service, ServiceAddress, Text, Weights, fold_key};
use lictor_local::Copied;

/// Returns the start of the IDs of a service's instances.
pub fn id_prefix(service: &Object) -> String {
    format!("{}:{}:", service.metadata.namespace, service.metadata.name)
}

impl<'a> Source<'a> {
    /// Returns the instances. `registered` are those that the catalog has under the name. Wrong annotations that do not
    /// affect the addresses are added to `ignored`, and so is the first pod that is left out for each reason.
    ///
    /// # Errors
    /// If the service cannot have any instance.
    pub fn instances(
        &self,
        name: &Text,
        registered: &Instances,
        ignored: &mut Vec<String>,
    ) -> Result<Instances, String> {
        if let Some(defect) = &self.service.defect {
            return Err(format!("it cannot be read: {defect}"));
        }
        let (common, service_ports) = (self.common(name, ignored)?, ServicePorts::of(self.service)?);
        if let Some((id, former)) = self.former_external_name(registered) {
            return Ok(Instances::from([(id.clone(), former.clone())]));
        }
        let (exposure, targets) = self.current_targets(name, registered, ignored)?;

        let prefix = id_prefix(self.service);
        let by_address = LazyCell::new(|| {
            let own =
                registered.values().map(|copied| &copied.service).filter(|own| own.id.starts_with(&prefix));
            BTreeMap::from_iter(own.map(|own| (&*own.address, own)))
        });
        let (mut instances, mut left_out, mut unchanged) = (Instances::new(), None, None);
        for (key, target) in targets {
            let id = Text::from(format!("{prefix}{key}"));
            let (port, ports) = match service_ports.of_instance(exposure, target.slice) {
                Ok(ports) => ports,
                Err(Lack::OutOfRange(number)) => {
                    left_out
                        .get_or_insert_with(|| format!("{key} is left out, because its port is {number}"));
                    continue;
                }
                // The slice may only be late, so a pod keeps the ports that it has.
                Err(Lack::Missing) => {
                    let same_id = registered.get(&fold_key(&id)).map(|copied| &copied.service);
                    let former = same_id.filter(|former| *former.address == *target.address);
                    // The ID of an endpoint without a name has its lowest port, which may have changed.
                    let is_unnamed = key.contains(':');
                    let former =
                        former.or_else(|| by_address.get(&*target.address).copied().filter(|_| is_unnamed));
                    let Some(Service { port, ports, .. }) = former else {
                        left_out.get_or_insert_with(|| format!("{key} lacks the default port"));
                        continue;
                    };
                    unchanged
                        .get_or_insert_with(|| format!("{key} lacks the default port, so it keeps {port}"));
                    (*port, ports.clone())
                }
            };
            let ipv6 = target.ipv6.map(|ip| ServiceAddress { address: ip.to_string().into(), port });
            let locality = Locality { region: self.settings.region.clone(), zone: target.zone.into() };
            let service = Service {
                id,
                address: target.address.into(),
                tagged_addresses: ipv6.map(|address| [("lan_ipv6", address)].into_iter().collect()),
                port,
                ports,
                locality: (!locality.is_empty()).then(|| Arc::new(locality)),
                ..common.clone()
            };
            let verdict = target.verdict.as_deref().map_err(String::as_str);
            let health = instance::health("kubernetes", "Readiness", &service.id, verdict);
            instances.insert(fold_key(&service.id), Copied { service, health, probes: Vec::new() });
        }
        ignored.extend(left_out.into_iter().chain(unchanged));
        Ok(instances)
    }

    /// Returns whether the instances are node ports. A new load balancer keeps those until it has an address.
    pub fn uses_nodes(&self, registered: &Instances) -> bool {
        let (prefix, ports) = (id_prefix(self.service), &self.service.spec.ports);
        let is_node_port = |Copied { service, .. }: &Copied| {
            service.id.starts_with(&prefix)
                && ports.iter().any(|it| it.node_port == Some(service.port.into()))
        };
        match exposure(self.settings, self.service) {
            Exposure::NodePorts => true,
            Exposure::LoadBalancers => {
                self.targets(Exposure::LoadBalancers, &mut Vec::new()).is_err()
                    && registered.values().any(is_node_port)
            }
            _ => false,
        }
    }

    /// Returns the instance of a service that was an `ExternalName`, until Kubernetes has created its first slice.
    fn former_external_name<'r>(&self, registered: &'r Instances) -> Option<(&'r Key, &'r Copied)> {
        let spec = &self.service.spec;
        let awaits_slice =
            spec.r#type != "ExternalName" && !spec.selector.is_empty() && self.slices.is_empty();
        registered.get_key_value(&self.id_of(EXTERNAL_NAME)).filter(|_| awaits_slice)
    }

    /// Returns the targets, and what they are. Until a new load balancer has an address, the service keeps its pods or
    /// node ports.
    fn current_targets(
        &self,
        name: &str,
        registered: &Instances,
        ignored: &mut Vec<String>,
    ) -> Result<(Exposure, Targets<'a>), String> {
        let (wanted, alias) = (exposure(self.settings, self.service), &self.service.spec.external_name);
        let own_name = format!("{name}.service.{}", self.settings.domain);
        if wanted == Exposure::ExternalName && alias.trim_end_matches('.').eq_ignore_ascii_case(&own_name) {
            return Err(invalid("its externalName", alias, "another name than its own"));
        }
        let error = match self.targets(wanted, ignored) {
            Ok(targets) => return Ok((wanted, targets)),
            Err(error) if wanted == Exposure::LoadBalancers => error,
            Err(error) => return Err(error),
        };
        for (former, what) in [(Exposure::Pods, "pods"), (Exposure::NodePorts, "node ports")] {
            let targets = self.targets(former, &mut Vec::new())?;
            if targets.keys().any(|key| registered.contains_key(&self.id_of(key))) {
                ignored.push(format!("{error}, so it keeps its {what}"));
                return Ok((former, targets));
            }
        }
        Err(error)
    }

    /// Returns the ID of the instance for a target, in lower case.
    fn id_of(&self, key: &str) -> Key {
        fold_key(&Text::from(format!("{}{key}", id_prefix(self.service))))
    }

    /// Returns the fields that all instances share.
    fn common(&self, name: &Text, ignored: &mut Vec<String>) -> Result<Service, String> {
        let (metadata, cluster) = (&self.service.metadata, &self.settings.name);
        let given = self.service.annotation("tags").map(|(place, text)| instance::tags(&place, text));
        let given = given.and_then(|tags| tags.map_err(|error| ignored.push(error)).ok()).unwrap_or_default();
        let mut tags = vec![Text::from(&**cluster), Text::from(&*metadata.namespace)];
        for further in [&self.settings.tags[..], &given[..]] {
            let new: Vec<Text> = further.iter().filter(|tag| !tags.contains(tag)).cloned().collect();
            tags.extend(new);
        }
        let weight = self.service.annotation("weight").and_then(|(place, text)| {
            let weight = text.parse().ok().filter(|weight: &u16| *weight > 0);
            ignored.extend(weight.is_none().then(|| invalid(&place, text, "a number from 1 to 65535")));
            weight
        });
        let source = format!("Kubernetes service {}/{} in {cluster}", metadata.namespace, metadata.name);
        let meta = metadata
            .annotations
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix("meta-")?.into(), &**value)));
        let meta = instance::meta(meta.collect(), "kubernetes", &source).or_else(|error| {
            ignored.push(error);
            instance::meta(Vec::new(), "kubernetes", &source)
        });
        Ok(Service {
            name: name.clone(),
            tags: tags.into_iter().collect(),
            meta: Some(meta?),
            weights: Weights { passing: weight.map_or(1, i32::from), ..Weights::default() },
            ..Service::default()
        })
    }
}
