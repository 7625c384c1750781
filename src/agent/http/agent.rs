//! Implements the functions of the whole agent that the HTTP API calls.

use std::{path::PathBuf, sync::Arc, time::Duration};

use tracing::Level;

use super::{host, metrics};
use crate::{
    gossip::{members, wan},
    shared::Shared,
};
use lictor_api::http::{
    About, Agent, AgentEvent, BackupStatus, ByteStream, Event, KeyOperation, KeyReport, KeyScope, Member,
    Pending,
};
use lictor_catalog::{Coordinate, Subscribe, Text, View};
use lictor_client::routes::{Listeners, UndoState, WatchTest};
use lictor_gossip::Kind;
use lictor_io::task::spawn_blocking;
use lictor_local::Cause;

/// Error for requests about the pool between datacenters.
const NO_WAN: &str =
    "this agent is not connected to other datacenters: only servers are, unless ports.serf_wan is -1";
/// How long a client that fired an event waits until this agent has received it.
const EVENT_TIMEOUT: Duration = Duration::from_secs(1);

impl Agent for Shared {
    fn about(&self) -> About {
        About {
            dns_domain: (*self.settings.dns.load().domain).into(),
            dns_addrs: self.addresses.dns.clone(),
            debug_config: self.debug_config(),
            member: self.membership.own_member(),
            coordinate: self.membership.pool.coordinate(),
            stats: self.stats(),
        }
    }

    fn listeners(&self) -> Pending<'_, Listeners> {
        Box::pin(self.describe_listeners())
    }

    fn containers(&self) -> Vec<lictor_client::routes::ExplainedContainer> {
        self.describe_containers()
    }

    fn container_notes(&self) -> Vec<lictor_rpc::Problem> {
        self.notes_of_containers()
    }

    fn data_dir(&self) -> Option<PathBuf> {
        self.data_dir.clone()
    }

    fn admission(&self) -> Option<Arc<lictor_admission::Context>> {
        Some(self.this.upgrade()?.admission_context())
    }

    fn backup(&self) -> Option<BackupStatus> {
        self.settings.backups.status()
    }

    fn undo_state(&self, index: u64) -> Option<UndoState> {
        self.settings.backups.undo_state(index, self.cluster.server()?.raft().catalog().index())
    }

    fn kubernetes_notes(&self, service: &str) -> Vec<String> {
        self.settings.kubernetes_notes.of_service(service)
    }

    fn reload(&self, cause: Cause) -> Pending<'_, Result<(), String>> {
        Box::pin(async move {
            Shared::reload(self, cause).await?;
            self.registrations.wait_for_sync().await;
            self.registrations.repeat_refused().await;
            Ok(())
        })
    }

    fn unloaded_files(&self) -> Pending<'_, Vec<String>> {
        Box::pin(async {
            match self.config_files.get() {
                Some(files) => files.changed().await,
                None => Vec::new(),
            }
        })
    }

    fn config_directories(&self) -> Vec<PathBuf> {
        self.config_files.get().map(|files| files.directories()).unwrap_or_default()
    }

    fn files_of_service(&self, id: &str) -> Vec<PathBuf> {
        // A name without a directory may stand for a flag, such as `flags-0.hcl`.
        let complete = |file: &Arc<str>| match std::path::absolute(&**file) {
            Ok(path) if file.contains('/') => path,
            _ => PathBuf::from(&**file),
        };
        self.settings
            .service_files
            .load()
            .get(&id.to_lowercase())
            .into_iter()
            .flatten()
            .map(complete)
            .collect()
    }

    fn reload_warnings(&self) -> Vec<String> {
        self.reload_warnings.get().map(|warnings| warnings.borrow().clone()).unwrap_or_default()
    }

    fn test_watches(&self) -> Pending<'_, Result<Vec<WatchTest>, String>> {
        match self.watch_tester.get() {
            Some(test) => test(),
            None => Box::pin(async { Ok(Vec::new()) }),
        }
    }

    fn join(&self, address: String, wan: bool) -> Pending<'_, Result<(), String>> {
        Box::pin(async move {
            let credentials = self
                .credentials
                .as_deref()
                .map(|credentials| (credentials, if wan { Kind::Wan } else { Kind::Lan }));
            match &self.wan {
                _ if !wan => {
                    members::join(&self.membership.pool, self.membership.address(), &address, credentials)
                        .await
                }
                Some(wan) => members::join(&wan.pool, wan.address, &address, credentials).await,
                None => Err(NO_WAN.into()),
            }
        })
    }

    fn force_leave(&self, node: String, prune: bool, wan: bool) -> Pending<'_, Result<(), String>> {
        Box::pin(async move {
            match &self.wan {
                None if !wan => members::force_leave(&self.membership.pool, &node, prune).await,
                Some(all) if !wan => {
                    // A server is a member of both pools.
                    let name = wan::name(&node, &self.cluster.identity().datacenter);
                    let removed = members::force_leave(&all.pool, &name, prune).await;
                    let result = members::force_leave(&self.membership.pool, &node, prune).await;
                    if removed.is_ok() { Ok(()) } else { result }
                }
                Some(wan) => members::force_leave(&wan.pool, &node, prune).await,
                None => Err(NO_WAN.into()),
            }
        })
    }

    fn leave(&self) -> Pending<'_, ()> {
        Box::pin(async move {
            self.leave_datacenter().await;
            self.leave_requested.cancel();
        })
    }

    fn begin_shutdown(&self, cause: Cause) -> Pending<'_, bool> {
        Box::pin(async move {
            if self.is_permanent() {
                self.withdraw(cause).await;
            }
            self.is_permanent()
        })
    }

    fn members(&self, wan: bool) -> Option<Vec<Member>> {
        match &self.wan {
            _ if !wan => Some(members::list(&self.membership.pool)),
            Some(wan) => Some(members::list(&wan.pool)),
            None => self.cluster.identity().server.then(Vec::new),
        }
    }

    fn server_coordinates(&self) -> Pending<'_, Vec<(Text, Coordinate)>> {
        Box::pin(async move {
            match &self.wan {
                Some(wan) => wan.pool.all_coordinates().await,
                None => {
                    let own = self.cluster.identity();
                    vec![(wan::name(&own.node_name, &own.datacenter), Coordinate::origin())]
                }
            }
        })
    }

    fn unconfirmed(&self) -> Vec<Text> {
        self.cluster.server().map(|server| server.unconfirmed()).unwrap_or_default()
    }

    fn confirm_failed(&self, node: Option<&str>) -> usize {
        self.cluster.server().map_or(0, |server| server.confirm_failed(node))
    }

    fn keyring(&self, operation: KeyOperation, scope: KeyScope) -> Pending<'_, Vec<KeyReport>> {
        Box::pin(self.change_keyring(operation, scope))
    }

    fn fire(&self, event: Event) -> Pending<'_, Result<(), String>> {
        Box::pin(async move {
            let membership = &self.membership;
            let encoded = membership.events.borrow().encode(&event);
            let (name, payload) = encoded.map_err(|error| error.to_string())?;
            let sent = membership.pool.fire(name, payload).await.map_err(|error| error.to_string())?;
            let time = sent.map_err(|error| error.to_string())?;
            // A client that fires an event and then lists the events must find it.
            let mut events = membership.events.subscribe();
            let is_received = events.wait_for(|events| events.time() > time);
            let _received_in_time = tokio::time::timeout(EVENT_TIMEOUT, is_received).await;
            Ok(())
        })
    }

    fn events(&self) -> Vec<Arc<Event>> {
        self.membership.events.borrow().received().cloned().collect()
    }

    fn events_changed(&self) -> Pending<'static, ()> {
        let mut events = self.membership.events.subscribe();
        Box::pin(async move {
            // This fails only when the agent has stopped.
            let _gone = events.changed().await;
        })
    }

    fn history(&self) -> Vec<Arc<AgentEvent>> {
        self.membership.history.events()
    }

    fn history_changed(&self) -> Pending<'static, ()> {
        Box::pin(self.membership.history.changed())
    }

    fn health_history(&self) -> Option<Arc<dyn lictor_api::http::HealthHistory>> {
        Some(self.health_history.clone()?)
    }

    fn names_in_use(&self) -> Option<Arc<dyn lictor_api::http::names::NamesInUse>> {
        Some(self.names.clone()?)
    }

    fn host(&self) -> Pending<'static, Vec<u8>> {
        Box::pin(async {
            let described = spawn_blocking(host::describe).await;
            described.unwrap_or_else(|_| b"null".to_vec())
        })
    }

    fn metrics(self: Arc<Self>) -> Pending<'static, Vec<u8>> {
        Box::pin(async move { self.newest_interval().await.to_json() })
    }

    fn metrics_stream(&self) -> ByteStream {
        metrics::intervals(self.metrics.telemetry.follow())
    }

    fn log_stream(&self, level: Level, json: bool) -> Option<ByteStream> {
        let following = self.metrics.monitor.follow(level, json)?;
        // This line shows the client that it is connected, also if the agent logs nothing else.
        tracing::debug!(%level, "A client follows the log");
        Some(metrics::lines(following))
    }

    fn prometheus(self: Arc<Self>, catalog: View) -> Pending<'static, Option<String>> {
        Box::pin(async move {
            // If the task panicked, there would be no metrics and no other harm.
            spawn_blocking(move || self.prometheus_text(&catalog)).await.unwrap_or_default()
        })
    }
}
