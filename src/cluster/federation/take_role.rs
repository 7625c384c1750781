//! Executes `lictor operator primary move` and `confirm` on the leader of the datacenter that they name.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    link::{GREETING_TIMEOUT, Link, LinkError, now},
    messages::{Action, Greeting, Outcome},
};
use lictor_catalog::{
    Catalog, Subscribe, Text,
    federation::{DataVersion, FederationWrite, PrimaryRole},
};
use lictor_io::pace::{RAPID, poll};

#[derive(Clone, Copy)]
pub struct MoveOrder {
    pub is_forced: bool,
    pub is_dry_run: bool,
}

/// What a move does. `from` equals `to` if that datacenter has the role already.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MoveReport {
    pub from: Text,
    pub to: Text,
    pub epoch: u64,
    pub forced: bool,
    /// The datacenter whose data is used.
    pub copy_from: Text,
    /// The time since that data was last known to be current. `None` in a planned move.
    pub copy_age_secs: Option<u64>,
    pub unreachable: Vec<Text>,
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Confirmed {
    Nothing,
    OlderData,
    LostWrites,
}

#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error(
        "only datacenters from `lictor init` can move the primary role; in a setup by hand, change primary_datacenter on all servers"
    )]
    ByHand,
    #[error(
        "{0} has no copy of the agents' CA; all its servers and those of the primary datacenter need lictor 0.4.0 or later"
    )]
    NotLinked(Text),
    #[error("another move is running; try again")]
    Busy,
    #[error(
        "the primary datacenter {0} has a leader that responds; leave out -force, so that no write is lost"
    )]
    PrimaryResponds(Text),
    #[error("no leader of the primary datacenter {0} responds; if it is lost, add -force")]
    PrimarySilent(Text),
    #[error(
        "{0} has changes that the primary datacenter lacks; keep them with `lictor operator primary move -force {0}`, or drop them with `lictor operator primary confirm -datacenter {0}`"
    )]
    Waiting(Text),
    #[error("a rotation is running; complete it with `lictor rotate` first")]
    Rotation,
    #[error(
        "{0} has given up the role, but its last data has not arrived yet; the move continues, see `lictor operator primary show`"
    )]
    Unfinished(Text),
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// Time limit for the copy with which this datacenter takes over.
const COPY_WAIT: Duration = Duration::from_secs(15);
/// Time for which a command waits until its effect is visible.
const EFFECT_WAIT: Duration = Duration::from_secs(5);

impl Link {
    /// Makes this datacenter the primary one.
    pub async fn take_role(&self, order: MoveOrder) -> Result<MoveReport, MoveError> {
        let _turn = self.moving.try_lock().map_err(|_| MoveError::Busy)?;
        let own = &self.identity.datacenter;
        if !self.is_invited() {
            return Err(MoveError::ByHand);
        }
        if self.raft.catalog().agents_authority().is_none_or(|authority| authority.key.0.is_empty()) {
            return Err(MoveError::NotLinked(own.clone()));
        }

        // The greetings may show that the role has moved in the meantime.
        let greetings = self.greet_all(self.others().into_iter().collect()).await;
        let role = self.role();
        let is_silent = |name: &Text| greetings.iter().all(|greeting| greeting.datacenter != *name);
        let mut report = MoveReport {
            from: role.name.clone(),
            to: own.clone(),
            epoch: role.epoch,
            ..MoveReport::default()
        };
        // A datacenter that has only been made the primary one by its setting still stores the role.
        let is_by_setting = role.epoch == 0
            && self.raft.catalog().federation().is_some_and(|federation| federation.promotion_index > 0);
        // Another datacenter follows one that was removed here.
        let is_contested = greetings.iter().any(|greeting| greeting.role.epoch > 0 && greeting.role > role);
        if self.is_primary() && !((is_by_setting || is_contested) && order.is_forced) {
            return Ok(report);
        }
        report.epoch =
            greetings.iter().map(|greeting| greeting.role.epoch).fold(role.epoch, u64::max).saturating_add(1);
        report.unreachable = self.others().into_iter().filter(is_silent).collect();
        report.warnings = name_conflicts(&self.raft.catalog());
        match order.is_forced {
            true => self.force(&role, &greetings, order.is_dry_run, &mut report).await?,
            false => self.ask_for_role(&role, &greetings, order.is_dry_run, &mut report).await?,
        }

        if !order.is_dry_run {
            let follows = |greeting: &Greeting| {
                self.follower_index(&greeting.datacenter).is_some_and(|index| index > 0)
            };
            let _others_follow_later =
                timeout(EFFECT_WAIT, poll(RAPID, || greetings.iter().all(follows))).await;
        }
        Ok(report)
    }

    /// Accepts the older data for which this datacenter waits, or else clears its report of lost writes.
    pub async fn confirm(&self) -> Result<Confirmed, MoveError> {
        let federation = || self.raft.catalog().federation().cloned().unwrap_or_default();
        let (confirmed, write) = match federation() {
            current if current.is_waiting => (Confirmed::OlderData, FederationWrite::AcceptOlderData),
            current if current.lost.is_some() => (Confirmed::LostWrites, FederationWrite::ClearLostWrites),
            _ => return Ok(Confirmed::Nothing),
        };
        self.write(write).await?;
        let _follows_later = timeout(EFFECT_WAIT, poll(RAPID, || !federation().is_waiting)).await;
        Ok(confirmed)
    }

    async fn ask_for_role(
        &self,
        role: &PrimaryRole,
        greetings: &[Greeting],
        is_dry_run: bool,
        report: &mut MoveReport,
    ) -> Result<(), MoveError> {
        let catalog = self.raft.catalog();
        if !greetings.iter().any(|greeting| greeting.datacenter == role.name) {
            return Err(MoveError::PrimarySilent(role.name.clone()));
        }
        let own = self.greeting().is_waiting.then(|| self.identity.datacenter.clone());
        if let Some(name) = own.into_iter().chain(catalog.waiting_datacenters()).next() {
            return Err(MoveError::Waiting(name));
        }
        if let Some(name) = self.others().into_iter().find(|name| !catalog.is_linked(name)) {
            return Err(MoveError::NotLinked(name));
        }
        if catalog.rotation().is_running() {
            return Err(MoveError::Rotation);
        }
        report.copy_from = role.name.clone();
        if is_dry_run {
            return Ok(());
        }

        let response = self.send(&role.name, Action::HandOver, GREETING_TIMEOUT).await?;
        if response.greeting.role.name != self.identity.datacenter {
            return Err(LinkError::unexpected(&role.name, response.outcome).into());
        }
        report.epoch = response.greeting.role.epoch;
        timeout(COPY_WAIT, poll(RAPID, || self.is_primary()))
            .await
            .map_err(|_| MoveError::Unfinished(role.name.clone()))
    }

    async fn force(
        &self,
        role: &PrimaryRole,
        greetings: &[Greeting],
        is_dry_run: bool,
        report: &mut MoveReport,
    ) -> Result<(), MoveError> {
        let own = self.greeting();
        let is_primary = |greeting: &&Greeting| {
            greeting.role.name == greeting.datacenter && greeting.role.epoch >= role.epoch
        };
        if let Some(primary) = greetings.iter().find(is_primary).filter(|_| !own.is_waiting) {
            return Err(MoveError::PrimaryResponds(primary.datacenter.clone()));
        }

        // A datacenter that waits has the data of other primary servers than one that does not.
        let comparable =
            greetings.iter().filter(|greeting| greeting.is_waiting == own.is_waiting && !self.is_primary());
        let is_trusted = |greeting: &&Greeting| {
            greeting
                .copied
                .as_ref()
                .is_none_or(|copy| copy.role <= *role || !self.has_removed(&copy.role.name))
        };
        let newest = comparable
            .filter(is_trusted)
            .chain([&own])
            .max_by_key(|greeting| greeting.copied.as_ref().map(|copy| (&copy.role, copy.index)))
            .unwrap_or(&own);
        report.forced = true;
        report.copy_from = newest.datacenter.clone();
        report.copy_age_secs =
            newest.copied.as_ref().map(|copy| now().saturating_sub(copy.current_at) / 1_000_000_000);
        if !is_dry_run && newest.datacenter != own.datacenter {
            self.fetch(role, &newest.datacenter).await?;
        }
        report.warnings.extend(self.risks(role));
        if is_dry_run {
            return Ok(());
        }
        Ok(self
            .set_role(PrimaryRole {
                epoch: report.epoch,
                moved_at: now(),
                name: own.datacenter,
                is_forced: true,
            })
            .await?)
    }

    /// Stores the copy that another secondary datacenter has.
    async fn fetch(&self, role: &PrimaryRole, source: &Text) -> Result<(), LinkError> {
        let data = match self.send(source, Action::Fetch, COPY_WAIT).await?.outcome {
            Outcome::Copy(data) => data,
            other => return Err(LinkError::unexpected(source, other)),
        };
        // The outbox protects the own hosts that the other datacenter has not copied yet.
        let key_changed_at = data.authority.shared.key_changed_at;
        self.write(FederationWrite::Resend { version: DataVersion::default(), key_changed_at }).await?;
        self.store(role, &data, true).await
    }

    /// Returns what an operator must know about a forced move, apart from the age of the copy.
    fn risks(&self, role: &PrimaryRole) -> Vec<String> {
        let catalog = self.raft.catalog();
        let mut risks = Vec::new();
        if catalog.ca_roots().is_some()
            && catalog.inheritance().is_some_and(|inheritance| inheritance.mesh.is_none())
        {
            risks.push("The key of the mesh root that you supplied is lost. A generated root replaces it until you set yours again with `lictor connect ca set-config`.".into());
        }
        if catalog.rotation().is_running() {
            risks.push(format!(
                "A rotation is running, and its last step may be undone. Run `lictor rotate` again once {} has returned or is removed.",
                role.name
            ));
        }
        let unlinked = self.others().into_iter().filter(|name| !catalog.is_linked(name));
        risks.extend(
            unlinked.map(|name| format!("{name} follows only after all its servers have lictor 0.4.0.")),
        );
        risks
    }
}

/// Returns a warning for each global auth method whose name a local one has.
fn name_conflicts(catalog: &Catalog) -> Vec<String> {
    let inherited = catalog.inheritance().into_iter().flat_map(|inheritance| &inheritance.auth_methods);
    let conflicts = inherited.filter(|method| catalog.auth_method(&method.name).is_some());
    conflicts
        .map(|method| {
            format!("The global auth method {:?} is lost, because a local one has its name.", method.name)
        })
        .collect()
}
