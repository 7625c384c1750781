//! Receives the reports of hosts on a server, queries the names that fail there, and answers the HTTP API.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    describe::{self, Finding},
    table::{PAGE_USES, Suspect, Table},
    times::{ROUND, Secs, Stopwatch},
};
use lictor_api::http::{Pending, names::NamesInUse};
use lictor_catalog::{
    Catalog, ServiceName, Text, View,
    acl::{Operation, Resource, Right},
    fold_key, is_printable,
};
use lictor_client::routes::{NameOutage, ServiceUser, ServiceUsers, Time};
use lictor_cluster::{Cluster, TokenScope};
use lictor_dns::{HttpsQueries, Settings};
use lictor_io::{driver::Driver, mutex::lock, pace::SLOW, task::spawn_until, telemetry::Metric};
use lictor_rpc::{Failure, HostNames, NameReport};

/// Maximum number of failing names that are examined and listed. Names that have failed for over a day come last.
const SUSPECTS_MAX: usize = 500;
/// Time limit for examining the failing names. The remaining ones keep their last result, and come first the next time.
const EXAMINATION_TIME: Duration = Duration::from_secs(1);
/// Maximum number of hosts in the list of a service's users. Those with older lookups are only counted.
const USERS_MAX: usize = 1000;
/// Maximum number of lookups and removals that wait for the other servers. They get further ones with a later report.
const OUTBOX_MAX: usize = 50_000;

pub struct ServerNames {
    pub(super) cluster: Arc<Cluster>,
    pub(super) stopwatch: Stopwatch,
    pub(super) table: Mutex<Table>,
    /// The reports that the other servers lack.
    pub(super) outbox: watch::Sender<NameReport>,
    settings: Arc<ArcSwap<Settings>>,
    dns: OnceLock<Arc<HttpsQueries>>,
    examined: Mutex<BTreeMap<ServiceName, Examined>>,
    /// Lets concurrent readers share one examination.
    examination: tokio::sync::Mutex<()>,
}

/// The last query of this server for a name.
#[derive(Default)]
struct Examined {
    time: Secs,
    catalog_index: u64,
    finding: Option<Finding>,
}

impl ServerNames {
    pub fn new(cluster: Arc<Cluster>, settings: Arc<ArcSwap<Settings>>) -> Arc<ServerNames> {
        Arc::new(ServerNames {
            cluster,
            stopwatch: Stopwatch::start(),
            table: Mutex::default(),
            outbox: watch::Sender::default(),
            settings,
            dns: OnceLock::new(),
            examined: Mutex::default(),
            examination: Default::default(),
        })
    }

    pub fn start(self: Arc<Self>, dns: Arc<HttpsQueries>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        self.dns.get_or_init(|| dns);
        spawn_until(tasks, stop, self.clone().share());
        let driver = Driver::new(self.cluster.supervisor(), "examining the names in use").every(SLOW);
        let work = async move || {
            lock(&self.table).maintain(&self.cluster.read_source().catalog(), self.stopwatch.now());
            self.examine().await;
        };
        spawn_until(tasks, stop, driver.run(work));
    }

    /// Stores the report of a client agent, if its token may write its node.
    pub async fn receive(&self, HostNames { node, token, report }: HostNames) -> Result<(), Failure> {
        if let Some(authorization) =
            self.cluster.token_resolver().authorize(&token, TokenScope::Catalog).await?
        {
            authorization.check(&Right::new(Resource::Node, Operation::Write, &*node))?;
        }
        if self.cluster.members().borrow().get(&fold_key(&node)).is_none() {
            return Err(Failure::Other("Names: the sender is not a member".into()));
        }
        self.store(own_part(report, &node));
        Ok(())
    }

    /// Stores the report of one host, and passes it on to the other servers.
    pub(super) fn store(&self, report: NameReport) {
        lock(&self.table).add(&report, self.stopwatch.now());
        self.outbox.send_modify(|outbox| {
            if outbox.uses.len() + outbox.removals.len() < OUTBOX_MAX {
                outbox.uses.extend(report.uses);
                outbox.removals.extend(report.removals);
            }
        });
    }

    pub fn metrics(&self, reader: &View) -> Vec<Metric> {
        let help = "1 for each reason besides its checks why a service is down, such as a name in use without an answer.";
        let own = &self.cluster.identity().datacenter;
        let mut metrics = BTreeMap::new();
        for outage in self.outages(reader).into_iter().filter(|outage| !outage.is_old && !outage.is_brief) {
            let datacenter = if outage.datacenter.is_empty() { &**own } else { &outage.datacenter };
            let metric = Metric::gauge("lictor.service.down", help, 1.0)
                .with("datacenter", datacenter)
                .with("service", &*outage.service)
                .with("reason", &*outage.reason);
            metrics.insert((outage.service, outage.reason), metric);
        }
        metrics.into_values().collect()
    }

    fn suspects(&self, catalog: &Catalog) -> Vec<Suspect> {
        let mut suspects = lock(&self.table).suspects(self.stopwatch.now());
        suspects.retain(|suspect| !catalog.may_be_empty(&suspect.name));
        suspects.sort_by_key(|suspect| (suspect.is_old, Reverse(suspect.hosts.len())));
        suspects.truncate(SUSPECTS_MAX);
        suspects
    }

    /// Returns the failing names without a current result, the oldest result first.
    fn due_names(&self, catalog: &Catalog, now: Secs) -> Vec<ServiceName> {
        let mut names = Vec::from_iter(self.suspects(catalog).into_iter().map(|suspect| suspect.name));
        names.sort();
        let mut examined = lock(&self.examined);
        examined.retain(|name, _| names.binary_search(name).is_ok());
        let is_current = |last: &Examined| {
            last.catalog_index == catalog.index() && now - last.time < ROUND.as_secs() as Secs
        };
        names.retain(|name| !examined.get(name).is_some_and(is_current));
        names.sort_by_key(|name| examined.get(name).map(|last| last.time));
        names
    }

    async fn examine_due_names(&self) {
        let Some(dns) = self.dns.get() else { return };
        let _turn = self.examination.lock().await;
        let catalog = self.cluster.read_source().catalog();
        let now = self.stopwatch.now();
        for name in self.due_names(&catalog, now) {
            // If this query hangs, the next examination begins with the other names.
            lock(&self.examined).entry(name.clone()).or_default().time = now;
            let explanation = dns.examine(&name, View::new(catalog.clone(), None)).await;
            let Some(finding) = explanation.and_then(|found| Finding::new(&name, &found, &catalog)) else {
                continue;
            };
            if finding == Finding::Answered {
                lock(&self.table).recover(&name, now);
            }
            lock(&self.examined)
                .insert(name, Examined { time: now, catalog_index: catalog.index(), finding: Some(finding) });
        }
    }

    fn wall_time(&self, time: Secs) -> Time {
        Time((Time::now().0 / Time::SECOND - self.stopwatch.now() + time) * Time::SECOND)
    }
}

impl NamesInUse for ServerNames {
    fn examine(&self) -> Pending<'_, ()> {
        Box::pin(async {
            let _is_late = timeout(EXAMINATION_TIME, self.examine_due_names()).await;
        })
    }

    fn outages(&self, reader: &View) -> Vec<NameOutage> {
        let catalog = reader.unfiltered();
        let domain = &self.settings.load().domain;
        let mut outages = Vec::new();
        let removed = lock(&self.table).removed_services(catalog, self.stopwatch.now());
        for (service, removed) in removed {
            let name = ServiceName::plain(service, Text::default());
            if !catalog.may_be_empty(&name) {
                outages.extend(NameOutage::new(&name, describe::removed(&removed, reader), reader));
            }
        }
        for suspect in self.suspects(catalog) {
            let finding = lock(&self.examined).get(&suspect.name).and_then(|last| last.finding.clone());
            let Some(Finding::Empty(reason)) = finding else { continue };
            let outage = NameOutage::new(
                &suspect.name,
                describe::unanswered(&suspect, &reason, domain, reader),
                reader,
            );
            let since = Some(self.wall_time(suspect.since));
            let Suspect { is_old, is_brief, .. } = suspect;
            outages.extend(outage.map(|outage| NameOutage { since, is_old, is_brief, ..outage }));
        }
        outages
    }

    fn users(&self, service: &ServiceName, reader: &View) -> ServiceUsers {
        let domain = &self.settings.load().domain;
        let table = lock(&self.table);
        let mut users = Vec::from_iter(table.users(service));
        users.retain(|(node, _)| reader.has(Resource::Node, &***node));
        users.sort_by_key(|(_, (last, _))| Reverse(*last));
        let hosts = users.iter().take(USERS_MAX).map(|(node, (last, names))| ServiceUser {
            node: node.to_string(),
            last_lookup: self.wall_time(*last),
            names: names.iter().map(|name| describe::visible_name(name, domain, reader)).collect(),
        });
        ServiceUsers::new(self.wall_time(table.counted_since), users.len(), hosts.collect())
    }
}

/// Keeps only the valid lookups and removals for `node`, so that a host cannot report for another one.
pub(super) fn own_part(mut report: NameReport, node: &Text) -> NameReport {
    report.uses.retain(|used| used.node == *node && used.name.is_valid());
    report.uses.truncate(PAGE_USES);
    let is_name = |service: &str| service.len() <= usize::from(u8::MAX) && service.chars().all(is_printable);
    report.removals.retain(|removal| removal.node == *node && is_name(&removal.service));
    report.removals.truncate(PAGE_USES);
    report
}
