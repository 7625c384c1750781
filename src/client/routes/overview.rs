//! The responses of `/v1/catalog/overview`.

use serde::{Deserialize, Serialize};

use lictor_catalog::HealthCounts;
use lictor_consul::import::restored::Restored;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Overview<N = NodeSummary> {
    pub datacenter: String,
    pub instances: usize,
    /// With the parameter `restored`, the snapshot of Consul that was restored, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Option<Restored>>,
    /// With the parameters `fold` and `maintenance`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
    pub services: List<ServiceSummary>,
    /// With the parameter `fold`, where the instances come from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<Vec<String>>,
    pub nodes: List<N>,
    pub checks: List<FailingCheck>,
}

/// The checks that enable maintenance mode, and the services that they affect.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Maintenance {
    pub checks: List<FailingCheck>,
    pub services: Vec<ServiceInMaintenance>,
    /// Number of services that would be healthy without maintenance mode.
    #[serde(default)]
    pub planned: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceInMaintenance {
    pub name: String,
    #[serde(flatten)]
    pub numbers: HealthNumbers,
    pub sidecars: HealthNumbers,
}

/// The first items of a list, and the size of the whole list. Failing items come first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct List<T> {
    pub total: usize,
    pub failing: usize,
    pub matching: usize,
    pub items: Vec<T>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceSummary {
    pub name: String,
    pub tags: Vec<String>,
    #[serde(flatten)]
    pub numbers: HealthNumbers,
    /// The sidecars, if the request had the parameter `fold`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sidecars: Option<HealthNumbers>,
    /// The service names of these sidecars, if one of them fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sidecar_names: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<Vec<String>>,
}

/// The keys of `/v1/catalog/overview/service` and `/v1/catalog/overview/node` that sum up the instances.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct InstanceSummary {
    pub health: HealthNumbers,
    /// The roles of a service that have no holder, or several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub role_faults: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthNumbers {
    pub instances: usize,
    pub passing: usize,
    pub warning: usize,
    pub critical: usize,
    /// The critical instances that are in maintenance mode.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub maintenance: usize,
}

/// Numbers of instances. Those that are neither passing nor critical have a warning.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Counts {
    pub instances: usize,
    pub passing: usize,
    pub critical: usize,
    /// The critical instances that are in maintenance mode.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub maintenance: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeSummary {
    pub node: String,
    pub address: String,
    pub status: String,
    pub instances: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FailingCheck {
    #[serde(rename = "CheckID")]
    pub id: String,
    pub name: String,
    pub status: String,
    pub output: String,
    pub node: String,
    pub service_name: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
}

impl Maintenance {
    /// Returns `planned`. During an upgrade, a server sends only the list of services, which may be incomplete.
    pub fn count_planned(&self) -> usize {
        let is_planned = |service: &&ServiceInMaintenance| {
            !service.numbers.has_failure() && !service.sidecars.has_failure()
        };
        self.planned.max(self.services.iter().filter(is_planned).count())
    }
}

impl HealthNumbers {
    pub fn new(counts: HealthCounts, maintenance: usize) -> HealthNumbers {
        let HealthCounts { passing, warning, critical, .. } = counts;
        HealthNumbers { instances: counts.total(), passing, warning, critical, maintenance }
    }

    /// Returns whether an instance neither passes nor is in maintenance mode.
    pub fn has_failure(&self) -> bool {
        self.passing + self.maintenance < self.instances
    }
}

impl From<HealthNumbers> for Counts {
    fn from(HealthNumbers { instances, passing, critical, maintenance, .. }: HealthNumbers) -> Counts {
        Counts { instances, passing, critical, maintenance }
    }
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}
