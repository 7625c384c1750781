//! Limits the responses for a service to the instances near the agent that the client has asked (`lictor.dns.prefer`).

use super::{
    Level,
    area::{Area, Count},
};
use crate::{fast, outage::Avoided, respond::AnswerContext};
use lictor_catalog::{Instance, ServiceEntry};

/// The areas that were tried for a response, from the smallest one.
pub struct Choice<'a>(Vec<(Area<'a>, Count)>);

impl<'a> AnswerContext<'a> {
    /// Returns the copy of a service with the instances in the first sufficient area. `None` for the whole datacenter.
    /// `texts` has the queried service and tag.
    #[inline]
    pub(crate) fn preferred(
        &self,
        service: &ServiceEntry,
        texts: &[String; 2],
    ) -> Option<fast::Selected<ServiceEntry>> {
        if self.settings.prefer.is_empty() {
            return None;
        }
        self.first_sufficient(service, texts)
    }

    fn first_sufficient(
        &self,
        service: &ServiceEntry,
        [name, tag]: &[String; 2],
    ) -> Option<fast::Selected<ServiceEntry>> {
        let counter = fast::Counter::new(service, tag, self.addresses, self.is_only_passing());
        let areas = self.areas(name).filter(|area| !area.name().is_empty());
        let mut copies = areas.map(|area| fast::subset(service, fast::Selection::Area(area)));
        copies.find(|copy| counter.count(copy).is_sufficient())
    }

    /// Makes the same choice as [`AnswerContext::preferred`] without precomputed tables. `matching` has the instances
    /// that the queried name refers to, healthy or not.
    pub(crate) fn choose_area(&self, service: &str, matching: &[&Instance], avoided: &Avoided) -> Choice<'a> {
        let mut tried = Vec::new();
        for area in self.areas(service) {
            let mut count = Count::default();
            for instance in matching.iter().filter(|instance| area.contains(instance)) {
                count.total += 1;
                let is_healthy = self.judge(instance, self.criteria()).is_healthy();
                count.healthy += usize::from(is_healthy && !avoided.contains(instance));
            }
            tried.push((area, count));
            if count.is_sufficient() {
                break;
            }
        }
        Choice(tried)
    }

    /// Returns the areas that are tried for a service before the whole datacenter.
    fn areas(&self, service: &str) -> impl Iterator<Item = Area<'a>> + use<'a> {
        let (first, locality) = (self.settings.prefer.for_service(service), &self.settings.locality);
        let node = self.agent_node();
        let levels = Level::ALL.into_iter().filter(move |level| (first..Level::Datacenter).contains(level));
        levels.map(move |level| Area { level, node, locality })
    }
}

impl<'a> Choice<'a> {
    /// Returns the area to which the response is limited. `None` for the whole datacenter.
    pub fn area(&self) -> Option<Area<'a>> {
        self.0.last().filter(|(_, count)| count.is_sufficient()).map(|(area, _)| *area)
    }

    /// Returns the level in words, and the reason if `has_reason` is set. `None` if `prefer` does not apply.
    pub fn describe(&self, has_reason: bool) -> Option<String> {
        let level = self.area().map_or(Level::Datacenter, |area| area.level).as_str();
        let reasons: Vec<String> = self.0.iter().map(|(area, count)| reason(area, *count)).collect();
        let reason = if has_reason { format!(": {}", reasons.join("; ")) } else { String::new() };
        (!reasons.is_empty()).then(|| format!("prefer selects the level {level}{reason}"))
    }
}

/// Returns why an area is sufficient or not.
fn reason(area: &Area, count: Count) -> String {
    let Count { healthy, total } = count;
    match area.level {
        Level::Node if area.name().is_empty() => "the node of this agent is in another datacenter".into(),
        level if area.name().is_empty() => format!("the locality of this agent has no {}", level.as_str()),
        _ if total == 0 => format!("{area} has no instance"),
        _ => {
            let share = if count.is_sufficient() { "at least half" } else { "less than half" };
            let place = if area.level == Level::Node { "on" } else { "in" };
            format!("{place} {area}, {share} of the instances are healthy ({healthy} of {total})")
        }
    }
}
