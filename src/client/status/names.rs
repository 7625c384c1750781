//! Adds the names that have lost their answer to the health of the services.

use super::{
    problem::Problem,
    services::{Condition, ServiceHealth},
};
use crate::routes::{Counts, List, NameOutage};
use lictor_cluster::problems::Code;

/// Maximum number of notes about names. Further ones are left out.
const LISTED_MAX: usize = 50;
/// Maximum number of reasons for one service. Further ones are left out.
const REASONS_MAX: usize = 5;

/// Marks the services of these outages as down, and lists the worst services first. Returns how many of them had only
/// been in maintenance mode.
pub fn mark_down(services: &mut List<ServiceHealth>, outages: &[NameOutage], limit: usize) -> usize {
    let mut formerly_planned = 0;
    for outage in outages.iter().filter(|outage| !outage.is_old) {
        let at = find_or_add(services, outage);
        let service = &mut services.items[at];
        services.failing += usize::from(!service.is_failing());
        formerly_planned += usize::from(std::mem::take(&mut service.is_planned));
        service.is_brief = outage.is_brief && (service.is_brief || service.condition != Condition::Down);
        service.condition = Condition::Down;
        service.unanswered_since = service.unanswered_since.into_iter().chain(outage.since).min();
        if service.reasons.len() < REASONS_MAX {
            service.reasons.push(outage.reason.clone());
        }
    }
    services.items.sort_by_key(|service| (!service.is_failing(), service.condition));
    services.items.truncate(limit);
    formerly_planned
}

/// Returns a note for each name that has had no answer for over a day.
pub fn notes(outages: &[NameOutage]) -> impl Iterator<Item = Problem> {
    let code = Code::NameWithoutAnswer;
    let old = outages.iter().filter(|outage| outage.is_old).take(LISTED_MAX);
    old.map(move |outage| Problem {
        service: Some(service_name(outage)),
        ..Problem::new(code, &format!("{}; {}", outage.reason, code.row().advice))
    })
}

/// A service of another datacenter has a name such as `web.dc2`.
fn service_name(outage: &NameOutage) -> String {
    match &*outage.datacenter {
        "" => outage.service.clone(),
        datacenter => format!("{}.{datacenter}", outage.service),
    }
}

/// Returns the position of the service.
fn find_or_add(services: &mut List<ServiceHealth>, outage: &NameOutage) -> usize {
    let name = service_name(outage);
    if let Some(at) = services.items.iter().position(|service| service.name.eq_ignore_ascii_case(&name)) {
        return at;
    }
    let counts = Counts {
        instances: outage.instances,
        passing: outage.passing,
        critical: outage.critical,
        maintenance: 0,
    };
    // A service with instances is counted already.
    if counts.instances == 0 {
        services.total += 1;
        services.matching += 1;
    }
    let datacenter = outage.datacenter.clone();
    services.items.push(ServiceHealth {
        name,
        datacenter,
        condition: Condition::of(counts),
        counts,
        ..ServiceHealth::default()
    });
    services.items.len() - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_services_are_counted_once_and_old_outages_are_notes() {
        let outages = [
            ("healthy", 2, 2, false),
            ("degraded", 2, 1, false),
            ("gone", 0, 0, false),
            ("gone", 0, 0, false),
            ("old", 0, 0, true),
        ];
        let outages = outages.map(|(name, instances, passing, is_old)| NameOutage {
            service: name.into(),
            instances,
            passing,
            is_old,
            ..NameOutage::default()
        });
        let mut services = List { total: 2, failing: 1, matching: 2, items: Vec::new() };
        mark_down(&mut services, &outages, 50);
        assert_eq!([services.total, services.failing, services.items.len()], [3, 3, 3]);
        let notes = Vec::from_iter(notes(&outages).map(|note| (note.is_fault(), note.service)));
        assert_eq!(notes, [(false, Some("old".into()))]);
    }
}
