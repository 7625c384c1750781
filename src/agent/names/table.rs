//! What a server knows about the lookups of all hosts in its datacenter. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    asked::ANSWERED_MAX,
    registered::Registered,
    times::{ALARM_SECS, DAY_SECS, FAILING_SECS, QUIET_SECS, Secs, age},
};
use lictor_catalog::{Catalog, ServiceName, Text};
use lictor_local::EXPIRED_TIME;
use lictor_rpc::{NameReport, NameUse, SharedNames, TimerRemoval};

/// Maximum number of pairs of a host and a name on a server. Near it, the oldest lookups are forgotten early.
pub const PAIRS_MAX: usize = 300_000;
/// Maximum number of names in use on a server. Near it, the oldest lookups are forgotten early.
pub const NAMES_MAX: usize = 30_000;
/// Maximum number of removed instances on a server. Further ones are ignored.
const REMOVALS_MAX: usize = 5000;
/// Time for which a lookup is remembered.
const KEPT_SECS: Secs = 7 * DAY_SECS;
/// Interval at which old lookups are forgotten.
const SWEEP_SECS: Secs = 300;
/// Maximum number of lookups in one message. Further ones get another message.
pub const PAGE_USES: usize = 2000;

#[derive(Default)]
pub struct Table {
    /// When each host has last asked for each name.
    names: BTreeMap<ServiceName, Usage>,
    /// The hosts whose queries for a name keep failing.
    failing: BTreeMap<ServiceName, BTreeMap<Text, Streak>>,
    /// The removed instances by service and node.
    removals: BTreeMap<(Text, Text), Removal>,
    registered: Registered,
    /// Number of names of each host. All entries share the texts of these keys.
    names_of_host: BTreeMap<Text, usize>,
    pairs: usize,
    last_sweep: Secs,
    /// Earlier lookups may be missing.
    pub counted_since: Secs,
}

/// A name whose queries keep failing.
pub struct Suspect {
    pub name: ServiceName,
    pub hosts: Vec<Text>,
    /// Time of the first failed query.
    pub since: Secs,
    /// Whether its last answer is more than a day old.
    pub is_old: bool,
    /// Whether its queries have failed too briefly for an alarm.
    pub is_brief: bool,
}

/// A service whose last instance `DeregisterCriticalServiceAfter` has removed.
#[derive(Default)]
pub struct RemovedService {
    pub nodes: Vec<Text>,
    pub is_from_file: bool,
}

#[derive(Default)]
struct Usage {
    hosts: BTreeMap<Text, Secs>,
    answered: Secs,
    /// When this server itself has last found an answer. Earlier failures no longer count.
    recovered: Option<Secs>,
}

/// The times of the first and the last failed query.
struct Streak {
    first: Secs,
    last: Secs,
}

struct Removal {
    is_from_file: bool,
    until: Secs,
}

impl Table {
    pub fn add(&mut self, report: &NameReport, now: Secs) {
        for used in report.uses.iter().filter(|used| used.name.is_valid()) {
            self.add_use(used, now);
        }
        for TimerRemoval { service, node, is_from_file, valid_secs } in &report.removals {
            let key = (service.clone(), node.clone());
            self.removals.remove(&key);
            if *valid_secs > 0 && self.removals.len() < REMOVALS_MAX {
                let until = now + Secs::from(*valid_secs).min(EXPIRED_TIME.as_secs() as Secs);
                self.removals.insert(key, Removal { is_from_file: *is_from_file, until });
            }
        }
    }

    fn add_use(&mut self, used: &NameUse, now: Secs) {
        let time = |age: u32| now - Secs::from(age);
        let asked = time(used.asked);
        let first_failure = used.failing.map(time);

        // Ignore a name that had no answer in the day before its failures.
        let is_new_outage = first_failure.is_some() && !self.failing.contains_key(&used.name);
        let mut answered =
            used.answered.map(time).max(self.names.get(&used.name).map(|usage| usage.answered));
        if is_new_outage {
            answered = answered.max(self.registered.last_seen(&used.name, now).min(first_failure));
        }
        let Some(answered) = answered else { return };
        let is_forgotten = is_new_outage && first_failure > Some(answered + DAY_SECS);

        // Store the lookup.
        let Some(usage) = self.usage(used, asked, answered) else { return };
        let first_failure = first_failure.map(|first| first.max(usage.recovered.unwrap_or(first)));

        // Begin, continue or end the failures of this host.
        if let Some(first) = first_failure.filter(|first| asked - first > FAILING_SECS && !is_forgotten) {
            let hosts = self.failing.entry(used.name.clone()).or_default();
            let streak = hosts.entry(used.node.clone()).or_insert(Streak { first, last: asked });
            streak.last = streak.last.max(asked);
        } else if let Some(hosts) = self.failing.get_mut(&used.name)
            && hosts.get(&used.node).is_some_and(|streak| used.answered.map(time) > Some(streak.last))
        {
            hosts.remove(&used.node);
        }
    }

    /// Records that a host has asked for a name. Returns `None` if that would exceed a limit.
    fn usage(&mut self, used: &NameUse, asked: Secs, answered: Secs) -> Option<&Usage> {
        let known = self.names.get(&used.name);
        let host = self.names_of_host.get_key_value(&used.node);
        let node = host.map_or(&used.node, |(node, _)| node).clone();
        if known.is_none_or(|usage| !usage.hosts.contains_key(&node)) {
            let is_full = self.pairs >= PAIRS_MAX || known.is_none() && self.names.len() >= NAMES_MAX;
            // The first report of an outage fits even into a full table.
            let is_needed = used.failing.is_some() && !self.failing.contains_key(&used.name);
            let is_host_full = host.is_some_and(|(_, count)| *count >= ANSWERED_MAX);
            let has_reserve =
                self.pairs < PAIRS_MAX + NAMES_MAX && host.is_none_or(|(_, count)| *count < 2 * ANSWERED_MAX);
            if (is_full || is_host_full) && !(is_needed && has_reserve) {
                return None;
            }
            self.pairs += 1;
            *self.names_of_host.entry(node.clone()).or_default() += 1;
        }
        let usage = self.names.entry(used.name.clone()).or_default();
        usage.answered = answered;
        usage.hosts.entry(node).and_modify(|last| *last = asked.max(*last)).or_insert(asked);
        Some(usage)
    }

    /// Follows the catalog, and forgets old lookups.
    pub fn maintain(&mut self, catalog: &Catalog, now: Secs) {
        self.registered.update(catalog, now);
        if now - self.last_sweep < SWEEP_SECS {
            return;
        }
        self.last_sweep = now;
        let is_nearly_full = self.pairs > PAIRS_MAX / 10 * 9 || self.names.len() > NAMES_MAX / 10 * 9;
        let kept_secs =
            if is_nearly_full { ((now - self.counted_since) / 2).max(QUIET_SECS) } else { KEPT_SECS };
        self.counted_since = self.counted_since.max(now - kept_secs);
        for usage in self.names.values_mut() {
            for (node, _) in usage.hosts.extract_if(.., |_, asked| now - *asked > kept_secs) {
                self.pairs -= 1;
                self.names_of_host.entry(node).and_modify(|count| *count -= 1);
            }
        }
        self.names.retain(|_, usage| !usage.hosts.is_empty());
        self.names_of_host.retain(|_, count| *count > 0);
    }

    /// Returns the names whose queries keep failing, and forgets those that are no longer asked for.
    pub fn suspects(&mut self, now: Secs) -> Vec<Suspect> {
        self.failing.retain(|_, hosts| {
            hosts.retain(|_, streak| now - streak.last < QUIET_SECS);
            !hosts.is_empty()
        });
        let suspect = |(name, hosts): (&ServiceName, &BTreeMap<Text, Streak>)| {
            Some(Suspect {
                name: name.clone(),
                hosts: hosts.keys().cloned().collect(),
                since: hosts.values().map(|streak| streak.first).min()?,
                is_old: now - self.names.get(name)?.answered > DAY_SECS,
                is_brief: hosts.values().all(|streak| streak.last - streak.first < ALARM_SECS),
            })
        };
        self.failing.iter().filter_map(suspect).collect()
    }

    /// Records that a name has an answer again.
    pub fn recover(&mut self, name: &ServiceName, now: Secs) {
        self.failing.remove(name);
        if let Some(usage) = self.names.get_mut(name) {
            usage.answered = now;
            usage.recovered = Some(now);
        }
    }

    /// Returns the services that removals have left without an instance, and forgets the removals that no longer count.
    pub fn removed_services(&mut self, catalog: &Catalog, now: Secs) -> BTreeMap<Text, RemovedService> {
        self.removals.retain(|(service, _), removal| {
            let counts = catalog.service(service).map(|entry| entry.health_counts());
            let works = counts.is_some_and(|counts| counts.critical < counts.total());
            now < removal.until && (removal.is_from_file || !works)
        });
        let mut services = BTreeMap::<Text, RemovedService>::new();
        for ((service, node), removal) in &self.removals {
            if catalog.service(service).is_none() {
                let removed = services.entry(service.clone()).or_default();
                removed.nodes.push(node.clone());
                removed.is_from_file |= removal.is_from_file;
            }
        }
        services
    }

    /// Returns the hosts that have asked for any name of a service, each with the last time and those names.
    pub fn users(&self, plain: &ServiceName) -> BTreeMap<&Text, (Secs, BTreeSet<&ServiceName>)> {
        let is_of_service =
            |name: &ServiceName| name.service == plain.service && name.datacenter == plain.datacenter;
        let mut users = BTreeMap::new();
        for (name, usage) in self.names.range(plain..).take_while(|(name, _)| is_of_service(name)) {
            for (node, asked) in &usage.hosts {
                let (last, names) = users.entry(node).or_insert((*asked, BTreeSet::new()));
                *last = Secs::max(*last, *asked);
                names.insert(name);
            }
        }
        users
    }

    /// Returns a part of the table for a server that has started. The first page also has the removals.
    pub fn page(&self, (first_name, first_node): &(ServiceName, Text), now: Secs) -> SharedNames {
        let names = self.names.range(first_name..);
        let pairs = names.flat_map(|(name, usage)| usage.hosts.iter().map(move |host| (name, usage, host)));
        let mut pairs = pairs.skip_while(|(name, _, (node, _))| *name == first_name && *node < first_node);
        let mut report = NameReport::default();
        for (name, usage, (node, asked)) in pairs.by_ref().take(PAGE_USES) {
            let streak = self.failing.get(name).and_then(|hosts| hosts.get(node));
            report.uses.push(NameUse {
                name: name.clone(),
                node: node.clone(),
                asked: age(*asked, now),
                answered: Some(age(usage.answered, now)),
                failing: streak.map(|streak| age(streak.first, now)),
            });
        }
        for ((service, node), removal) in self.removals.iter().filter(|_| first_node.is_empty()) {
            report.removals.push(TimerRemoval {
                service: service.clone(),
                node: node.clone(),
                is_from_file: removal.is_from_file,
                valid_secs: age(now, removal.until),
            });
        }
        let page = pairs.next().map(|(name, _, (node, _))| (name.clone(), node.clone()));
        SharedNames { report, page, counted: age(self.counted_since, now) }
    }
}
