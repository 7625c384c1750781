//! The kind `service-splitter`: divides the traffic of a service by weights.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::fields::{DefaultOnly, HeaderChanges, Omit, fields};
use crate::{Text, fold};

fields! {
    pub struct Splitter { splits: Vec<Split> }

    pub struct Split {
        weight: Weight,
        /// Empty for the service of the splitter.
        service: Text,
        service_subset: Text,
        request_headers: Option<Arc<HeaderChanges>>,
        response_headers: Option<Arc<HeaderChanges>>,
        _namespace: DefaultOnly = "Namespace",
        _partition: DefaultOnly = "Partition",
    }
}

/// A share of the traffic, in hundredths of a percent. It is encoded in percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight(pub u32);

impl Splitter {
    pub(super) fn check(&self, name: &str) -> Result<(), String> {
        if self.splits.is_empty() {
            return Err("no splits configured".into());
        }
        let mut destinations = BTreeSet::new();
        for (at, split) in self.splits.iter().enumerate() {
            let (service, subset) =
                (if split.service.is_empty() { name } else { &split.service }, &split.service_subset);
            if !destinations.insert((fold(service), subset)) {
                return Err(format!(
                    "split destination occurs more than once: service={service:?}, subset={subset:?}, namespace=\"\", partition=\"\""
                ));
            }
            HeaderChanges::check(
                &format!("Splits[{at}]"),
                [&split.request_headers, &split.response_headers],
            )?;
        }
        match Weight(self.splits.iter().fold(0, |sum, split| split.weight.0.saturating_add(sum))) {
            Weight::ALL => Ok(()),
            sum => Err(format!("the sum of all split weights must be 100, not {:.6}", sum.percent())),
        }
    }
}

impl Weight {
    pub(crate) const ALL: Weight = Weight(10_000);

    pub fn percent(self) -> f64 {
        f64::from(self.0) / 100.0
    }

    /// Returns this share of another share, rounded to the nearest value.
    pub(super) fn of(self, outer: Weight) -> Weight {
        Weight((self.0 * outer.0 + Weight::ALL.0 / 2) / Weight::ALL.0)
    }
}

impl Omit for Weight {}

impl Serialize for Weight {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 % 100 {
            0 => serializer.serialize_u32(self.0 / 100),
            _ => serializer.serialize_f64(self.percent()),
        }
    }
}

impl<'de> Deserialize<'de> for Weight {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Weight, D::Error> {
        match f64::deserialize(deserializer)? {
            percent @ 0.0..=100.0 => Ok(Weight((percent * 100.0).round() as u32)),
            other => Err(de::Error::custom(format!("found {other}; expected a weight from 0 to 100"))),
        }
    }
}
