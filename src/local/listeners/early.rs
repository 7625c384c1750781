//! Decides which checks run before their interval is over, because their port has closed or opened. It does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::{Duration, Instant},
};

use crate::Local;
use lictor_catalog::{Catalog, Health, Instance, Key, Status, Text, fold};
use lictor_check::Kind;
use lictor_io::{
    net::reachable_address,
    rate::{Bucket, Rate},
};

/// The checks whose target is a TCP port of this host.
#[derive(Default)]
pub struct EarlyRuns {
    addresses: Vec<SocketAddr>,
    checks: BTreeMap<Key, Watched>,
}

/// The checks that should run now.
#[derive(Default)]
pub struct Due {
    /// They are not critical, but their port has closed.
    pub closed: Vec<Key>,
    /// They are critical, but their port has opened.
    pub opened: Vec<Key>,
}

#[derive(Default)]
struct Watched {
    /// The positions of the addresses that its target may mean.
    positions: Vec<usize>,
    /// `None` before the first lookup.
    was_open: Option<bool>,
    /// When the port has opened, and the time after that at which the check runs next.
    recovery: Option<(Instant, Duration)>,
    recoveries: Bucket,
}

/// Maximum number of addresses whose listeners an agent watches. The checks of further ones run only at their interval.
const ADDRESSES_MAX: usize = 256;
/// How often an opened port runs a check. In a crash loop, an instance thus stays out until a regular run passes.
const RECOVERIES: Rate = Rate { per_sec: 1.0 / 30.0, burst: 3.0 };
/// A program may listen before it is ready. So a critical check runs again after this time, then after twice this
/// time, and so on up to its interval.
const FIRST_REPETITION: Duration = Duration::from_millis(500);

impl EarlyRuns {
    /// Selects the checks. `node` is the name of this host, and `own` has its addresses except those of loopback.
    pub fn set_targets(&mut self, local: &Local, node: &str, own: &[IpAddr]) {
        let mut before = std::mem::take(self).checks;
        for (id, _) in local.checks() {
            let Some((host, port)) = local.definition(id).and_then(|check| check.kind.tcp_target()) else {
                continue;
            };
            let addresses =
                own_ips(&host, node, own).into_iter().map(|ip| reachable_address((ip, port).into()));
            let positions: Option<Vec<usize>> = addresses.map(|address| self.position(address)).collect();
            if let Some(positions) = positions.filter(|positions| !positions.is_empty()) {
                self.checks
                    .insert(id.clone(), Watched { positions, ..before.remove(id).unwrap_or_default() });
            }
        }
    }

    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Takes for each of the [`EarlyRuns::addresses`] whether it has a listener. Only a change runs a check, because a
    /// port that NAT forwards never has one.
    pub fn observe(&mut self, accepting: &[bool], local: &Local, now: Instant) -> Due {
        let mut due = Due::default();
        for (id, watched) in &mut self.checks {
            let is_open = watched.positions.iter().any(|position| accepting[*position]);
            let has_changed = watched.was_open.replace(is_open) == Some(!is_open);
            if !has_changed && watched.recovery.is_none() {
                continue;
            }
            let Some((check, definition)) = local.check(id).zip(local.definition(id)) else { continue };
            let is_critical = check.status == Status::Critical;
            let thresholds = definition.thresholds;
            if !is_open || !is_critical {
                watched.recovery = None;
            } else if has_changed && watched.recoveries.admit(RECOVERIES, Duration::ZERO, now).is_some() {
                watched.recovery = Some((now, Duration::ZERO));
            }
            if !is_open
                && !is_critical
                && thresholds.failures_before_critical.max(thresholds.success_before_passing) <= 1
            {
                due.closed.push(id.clone());
            }
            if let Some((opened, delay)) = watched.recovery.take_if(|(opened, delay)| *opened + *delay <= now)
            {
                due.opened.push(id.clone());
                // Quick repetitions would defeat a threshold.
                let next = FIRST_REPETITION.max(2 * delay);
                let repeats = next < definition.interval && thresholds.success_before_passing <= 1;
                watched.recovery = repeats.then_some((opened, next));
            }
        }
        due
    }

    /// Returns the position of an address, which it adds if there is space.
    fn position(&mut self, address: SocketAddr) -> Option<usize> {
        if self.addresses.len() < ADDRESSES_MAX && !self.addresses.contains(&address) {
            self.addresses.push(address);
        }
        self.addresses.iter().position(|known| *known == address)
    }
}

/// Returns the addresses of this host that the host of a target may mean.
pub fn own_ips(host: &str, node: &str, own: &[IpAddr]) -> Vec<IpAddr> {
    let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_loopback() || ip.is_unspecified() || own.contains(&ip) => vec![ip],
        Err(_) if host.eq_ignore_ascii_case("localhost") => loopback.into(),
        Err(_) if host.eq_ignore_ascii_case(node) => [&loopback, own].concat(),
        _ => Vec::new(),
    }
}

/// Returns the checks in `closed` whose failure ends no session, and takes no last healthy instance out. Their program
/// may only be restarting, and a denial in DNS lasts longer than a refused connection.
pub fn may_fail_early<'a>(
    closed: &'a [Key],
    local: &Local,
    of_sessions: &[Text],
    catalog: &Catalog,
    node: &str,
) -> Vec<&'a Key> {
    let of_sessions = BTreeSet::from_iter(of_sessions.iter().map(|id| fold(id)));
    let is_alias = |id: &str| local.definition(id).is_some_and(|check| matches!(check.kind, Kind::Alias(_)));
    if of_sessions.iter().any(|id| is_alias(id)) {
        return Vec::new();
    }

    // The empty ID is that of the node, whose checks apply to all its instances.
    let owner = |id: &Key| local.check(id).map(|check| &*check.service_id);
    let failing = BTreeSet::from_iter(closed.iter().filter_map(owner));
    let remains = |instance: &Instance| {
        let is_failing = failing.contains("") || failing.contains(&*instance.service.id);
        instance.health != Health::Critical && !(is_failing && instance.node.name.eq_ignore_ascii_case(node))
    };
    let has_other_instance = |name: &str| {
        catalog
            .service(&fold(name))
            .is_some_and(|service| service.instances().any(|instance| remains(instance)))
    };
    let is_replaceable = |owner: &str| match local.service(owner) {
        Some(service) => has_other_instance(&service.name),
        None => local.services().all(|(_, service)| has_other_instance(&service.name)),
    };
    closed
        .iter()
        .filter(|id| !of_sessions.contains(&***id) && owner(id).is_some_and(is_replaceable))
        .collect()
}
