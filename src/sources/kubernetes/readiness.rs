//! Decides whether an endpoint gets connections, and says why.

use super::objects::{Conditions, Object};

/// The state of an endpoint. The best one comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    Ready,
    /// The slice does not say it. Kubernetes then sends connections.
    Unknown,
    /// Kubernetes sends connections although the pod is not ready.
    PublishedNotReady,
    PublishedTerminating,
    NotReady,
    Terminating,
}

/// Why an instance is healthy, or as `Err` why it is not.
pub type HealthReason = Result<String, String>;

const PUBLISHED: &str = "but Kubernetes publishes it (publishNotReadyAddresses)";
const UNKNOWN: &str = "Kubernetes reports no readiness, which counts as healthy";

impl Readiness {
    /// With `publishNotReadyAddresses`, `ready` is always true, and only `serving` has the state of the pod.
    pub fn of(conditions: &Conditions, service: &Object) -> Readiness {
        match (conditions.ready, conditions.serving, conditions.terminating) {
            (Some(false), _, Some(true)) => Readiness::Terminating,
            (Some(false), ..) => Readiness::NotReady,
            (_, _, Some(true)) => Readiness::PublishedTerminating,
            (_, Some(false), _) => Readiness::PublishedNotReady,
            (_, Some(true), _) => Readiness::Ready,
            (Some(true), None, _) if !service.spec.publish_not_ready_addresses => Readiness::Ready,
            _ => Readiness::Unknown,
        }
    }

    pub fn is_healthy(self) -> bool {
        self < Readiness::NotReady
    }

    pub fn of_pod(self) -> HealthReason {
        match self {
            Readiness::Ready => Ok("the pod is ready".into()),
            Readiness::Unknown => Ok(UNKNOWN.into()),
            Readiness::PublishedNotReady => Ok(format!("the pod is not ready, {PUBLISHED}")),
            Readiness::PublishedTerminating => Ok(format!("the pod is terminating, {PUBLISHED}")),
            Readiness::NotReady => Err("the pod is not ready".into()),
            Readiness::Terminating => Err("the pod is terminating".into()),
        }
    }

    /// Returns the health of an address in front of several pods, of which this is the best state. `place` says where
    /// the pods are, such as `on the node`.
    pub fn of_pods(self, place: &str) -> HealthReason {
        match self {
            Readiness::Ready => Ok(format!("a pod {place} is ready")),
            Readiness::Unknown => Ok(UNKNOWN.into()),
            Readiness::PublishedNotReady => Ok(format!("a pod {place} is not ready, {PUBLISHED}")),
            Readiness::PublishedTerminating => Ok(format!("a pod {place} is terminating, {PUBLISHED}")),
            Readiness::NotReady | Readiness::Terminating => Err(format!("no pod {place} is ready")),
        }
    }
}
