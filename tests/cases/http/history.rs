//! The history of health of the test agent, which is made of its latest events.

use std::{future::ready, sync::Arc};

use lictor_api::http::{AgentEvent, HealthHistory, HistoryQuery, Reading};
use lictor_catalog::{Access, Check, Instance, Level, fold};
use lictor_client::routes::{
    CheckHistory, EventList, HistoryEvent, InstanceHistory, InstanceList, Outage, Period, Position, Time,
};

pub struct LatestHistory(pub Vec<Arc<AgentEvent>>);

impl HealthHistory for LatestHistory {
    fn events(&self, query: HistoryQuery, _: usize, _: Option<Position>) -> Reading<'_, EventList> {
        Box::pin(ready(Ok(events(&query, &self.0))))
    }

    /// Events do not name their checks, so the history of outages begins at the last one.
    fn instances(&self, query: HistoryQuery) -> Reading<'_, InstanceList> {
        let service = fold(query.services.first().map_or("", String::as_str));
        let outage = |check: &Arc<Check>| Outage {
            from: self.last_time(),
            status: Level::of(check),
            check: check.id.clone(),
            name: check.name_or_id().clone(),
            is_approximate: true,
            ..Outage::default()
        };
        let describe = |instance: &Arc<Instance>| InstanceHistory {
            node: instance.node.name.clone(),
            service: instance.service.name.clone(),
            instance: instance.service.id.clone(),
            registered: vec![Period::default()],
            outages: failing(instance).map(outage).collect(),
            kept: Vec::new(),
        };
        let instances = Vec::from_iter(query.view.instances(Access::Direct, &service).map(describe));
        let list =
            InstanceList { since: self.last_time(), gaps: Vec::new(), total: instances.len(), instances };
        Box::pin(ready(Ok(list)))
    }

    /// It is only known that the checks have failed by the last event.
    fn checks(&self, query: HistoryQuery) -> Reading<'_, Vec<CheckHistory>> {
        let instances = query.view.services().flat_map(|service| service.instances());
        let mut checks = Vec::new();
        for instance in
            instances.filter(|instance| query.selects(&instance.node.name, &instance.service.name))
        {
            checks.extend(failing(instance).map(|check| CheckHistory {
                node: instance.node.name.clone(),
                service: instance.service.name.clone(),
                instance: instance.service.id.clone(),
                check: check.id.clone(),
                status: Level::of(check),
                since: self.last_time(),
                is_approximate: true,
                flaps: 0,
            }));
        }
        Box::pin(ready(Ok(checks)))
    }
}

impl LatestHistory {
    fn last_time(&self) -> Time {
        self.0.last().map(|event| time(event)).unwrap_or_default()
    }
}

fn time(event: &AgentEvent) -> Time {
    Time::parse(&event.time, Time(0)).unwrap_or_default().0
}

fn failing(instance: &Instance) -> impl Iterator<Item = &Arc<Check>> {
    instance.all_checks().filter(|check| Level::of(check) != Level::Passing)
}

fn events(query: &HistoryQuery, all: &[Arc<AgentEvent>]) -> EventList {
    // The checks of a node count for the instances on it.
    let has_instance = |service: &String, node: &str| {
        query.view.instances(Access::Direct, &fold(service)).any(|instance| *instance.node.name == *node)
    };
    let is_wanted = |event: &&Arc<AgentEvent>| {
        ["health", "instance", "node"].contains(&event.kind)
            && (query.since..=query.until).contains(&time(event))
            && (!event.service.is_empty()
                || query.services.iter().all(|name| has_instance(name, &event.node)))
            && query.selects(&event.node, &event.service)
    };
    let convert = |event: &Arc<AgentEvent>| HistoryEvent {
        time: time(event),
        status: event.status.into(),
        node: event.node.clone(),
        service: event.service.clone(),
        instance: event.instance.clone(),
        before: event.health_before.into(),
        after: event.health_after.into(),
        text: event.text.clone(),
        ..HistoryEvent::default()
    };
    EventList {
        since: all.first().map(|event| time(event)).unwrap_or_default(),
        last_gap: all.iter().rfind(|event| event.is_gap).map(|event| event.time.clone()).unwrap_or_default(),
        events: all.iter().filter(is_wanted).map(convert).collect(),
        ..EventList::default()
    }
}
