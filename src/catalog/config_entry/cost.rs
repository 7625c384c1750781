//! Limits the work that config entries cause: when they are validated, when each server applies them, and when a proxy
//! gets them.
//!
//! These limits apply before a write is proposed. Applying a command never checks them, because all versions must apply
//! it equally.

use super::{
    Chain, ChainOptions, ConfigEntry, EntryBody, EntryChange, EntryKind, EntryWrite, IntentionList,
    IntentionSource, IntentionWrite, Permission, Route, SourceChange, WILDCARD, chain::ChainError,
};
use crate::{
    Catalog, Command, filter, fold_key,
    msgpack::{bytes_of, count_bytes},
    pattern::{self, Budget, PatternError},
};

/// What several chains may still cost together. Small ones are free, so large ones never displace them.
pub struct ChainBudget {
    left: usize,
    /// The part of each chain that does not count.
    free: usize,
    is_exceeded: bool,
}

/// What the regular expressions in the entries of one request may still cost.
pub struct EntryBudget(Budget);

/// Maximum size of a compiled chain, in which each route counts with all that it leads to. A write beyond it is rejected.
const CHAIN_BYTES_MAX: usize = 4 << 20;
/// Maximum size of all chains that a write changes. The first 4 KiB of each are free. A write beyond it is rejected.
const WRITE_BYTES_MAX: usize = 32 << 20;
/// Size of a chain that counts towards no budget. It is enough for about ten routes or targets.
pub const FREE_BYTES: usize = 4 << 10;
/// Maximum number of regular expressions in the subsets of one write, because each is compiled. More are rejected.
const SUBSET_PATTERNS_MAX: usize = 512;
/// Maximum size of the `Meta` of intentions times their sources, because each source has a copy. More is rejected.
const META_COPIES_BYTES_MAX: usize = 4 << 20;

impl ChainBudget {
    pub fn new(bytes: usize) -> ChainBudget {
        ChainBudget { left: bytes, free: FREE_BYTES, is_exceeded: false }
    }

    /// Returns a budget towards which small chains count, too.
    pub fn exact(bytes: usize) -> ChainBudget {
        ChainBudget { free: 0, ..ChainBudget::new(bytes) }
    }

    pub fn left(&self) -> usize {
        self.left
    }

    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    /// Subtracts a cost, and returns whether it fits. `cost` gets the most that fits, and may stop counting above it.
    pub fn spend(&mut self, cost: impl FnOnce(usize) -> usize) -> bool {
        let counted = cost(self.left.saturating_add(self.free)).saturating_sub(self.free);
        let fits = counted <= self.left;
        (self.left, self.is_exceeded) = (self.left.saturating_sub(counted), self.is_exceeded || !fits);
        fits
    }

    /// Compiles a chain of at most `bytes_max`, and subtracts its size.
    pub(crate) fn compile(
        &mut self,
        catalog: &Catalog,
        (service, options): (&str, &ChainOptions),
        bytes_max: usize,
    ) -> Result<Chain, ChainError> {
        let bytes_max = bytes_max.min(self.left.saturating_add(self.free));
        let chain = catalog.chain_within(service, options, bytes_max);
        self.spend(|_| match &chain {
            Ok(chain) => chain.bytes,
            Err(ChainError::TooManyBytes(..)) => bytes_max + 1,
            Err(_) => 0,
        });
        chain
    }
}

impl Default for EntryBudget {
    fn default() -> EntryBudget {
        EntryBudget(Budget::with_patterns(SUBSET_PATTERNS_MAX))
    }
}

impl EntryBudget {
    /// Subtracts the cost of an entry. Call it before [`ConfigEntry::normalize`], which compiles expressions and reports
    /// the invalid ones.
    ///
    /// # Errors
    /// If the entries so far cost too much.
    pub fn spend(&mut self, entry: &ConfigEntry) -> Result<(), String> {
        match &entry.body {
            EntryBody::Resolver(resolver) => {
                let filters = resolver.subsets.values().flat_map(|subset| filter::patterns(&subset.filter));
                for pattern in filters {
                    if let Err(PatternError::TooMany) = self.0.count_pattern() {
                        return Err(format!(
                            "the subsets in this request have more than {SUBSET_PATTERNS_MAX} regular expressions"
                        ));
                    }
                    self.spend_steps(pattern::steps(&pattern))?;
                }
                Ok(())
            }
            EntryBody::Router(router) => self.spend_steps(router.routes.iter().map(|it| it.steps()).sum()),
            EntryBody::Intentions(intentions) => {
                check_meta_copies(entry, intentions.sources.len())?;
                self.spend_steps(intentions.sources.iter().map(IntentionSource::steps).sum())
            }
            _ => Ok(()),
        }
    }

    fn spend_steps(&mut self, steps: u64) -> Result<(), String> {
        self.0.spend_steps(steps).map_err(|error| error.to_string())
    }
}

impl Chain {
    /// Returns the work to send the chain to a proxy, in bytes. A step of a regular expression counts as one. It stops
    /// counting above `bytes_max`.
    pub fn cost(&self, bytes_max: usize) -> usize {
        add_steps(count_bytes(self, bytes_max), self.routes.iter().map(|(route, _)| route.steps()), bytes_max)
    }
}

impl IntentionList {
    /// Works like [`Chain::cost`].
    pub fn cost(&self, bytes_max: usize) -> usize {
        let all = self.deciding().chain(self.decide(WILDCARD).intention);
        let steps = all.flat_map(|intention| &intention.permissions).map(Permission::steps);
        add_steps(count_bytes(self, bytes_max), steps, bytes_max)
    }
}

impl Command {
    /// Returns whether the command is checked by [`Catalog::check_cost`], and the result depends on the writes before it.
    /// Usual changes of intentions do not, so a denial waits for no other write.
    pub fn has_shared_cost(&self) -> bool {
        match self.without_rights() {
            Command::ConfigEntries(write) => {
                !matches!(&write.changes[..], [only] if only.kind == EntryKind::Intentions)
            }
            Command::Intention(IntentionWrite { change: SourceChange::Put(source), .. }) => {
                source.permissions.iter().flat_map(Permission::patterns).any(|text| !text.is_empty())
            }
            _ => false,
        }
    }
}

impl Catalog {
    /// Returns whether checking or applying a command can take long, because it compiles chains or regular expressions.
    pub fn is_slow_to_check(&self, command: &Command) -> bool {
        if let Command::ConfigEntries(write) = command.without_rights()
            && let [EntryChange { kind: EntryKind::ServiceDefaults, name, .. }] = &write.changes[..]
        {
            let kinds = [EntryKind::Resolver, EntryKind::Router, EntryKind::Splitter];
            let has_chain = kinds.into_iter().any(|kind| self.config_entry(kind, name).is_some());
            return has_chain || self.config_entries.lookups.of(&fold_key(name)).next().is_some();
        }
        command.has_shared_cost()
    }

    /// Checks what a command would cost together with the stored entries. It takes long only if
    /// [`Catalog::is_slow_to_check`] is true.
    ///
    /// # Errors
    /// If the command must not be proposed. Other faults are left to [`Catalog::apply`].
    pub fn check_cost(&self, command: &Command) -> Result<(), String> {
        match command.without_rights() {
            Command::ConfigEntries(write) if command.has_shared_cost() => self.check_chains(write),
            Command::Intention(IntentionWrite { destination, change: SourceChange::Put(source), .. }) => {
                self.check_new_source(destination, source)
            }
            _ => Ok(()),
        }
    }

    fn check_chains(&self, EntryWrite { datacenter, changes }: &EntryWrite) -> Result<(), String> {
        let result = self.with_changes(changes);
        let options = ChainOptions { datacenter: datacenter.clone(), ..ChainOptions::default() };
        // Only an operator changes the protocol of all services, and cannot do that in parts.
        let is_global = result.global_protocol() != self.global_protocol();
        let mut budget = ChainBudget::new(if is_global { usize::MAX } else { WRITE_BYTES_MAX });
        let services = result.affected_services(self, changes);
        for service in &services {
            match budget.compile(&result, (service, &options), CHAIN_BYTES_MAX) {
                Ok(_) => {}
                Err(_) if budget.is_exceeded() => {
                    return Err(format!(
                        "this write changes the discovery chains of {} services, such as {service:?}, which would have more than {WRITE_BYTES_MAX} bytes together; write fewer entries at once, or use fewer routes and targets",
                        services.len()
                    ));
                }
                Err(error @ ChainError::TooManyBytes(..)) => {
                    // An earlier version has accepted this chain, and it must not block the entries that it uses.
                    let before = self.chain_within(service, &options, CHAIN_BYTES_MAX);
                    if !matches!(before, Err(ChainError::TooManyBytes(..))) {
                        return Err(error.to_string());
                    }
                }
                // Applying the command ends at this service, too.
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Checks that single writes do not build an entry that would be rejected as a whole.
    fn check_new_source(&self, destination: &str, source: &IntentionSource) -> Result<(), String> {
        let entry = self.config_entry(EntryKind::Intentions, destination);
        let stored = self.service_intentions(destination).map_or(&[][..], |it| &it.sources);
        let (former, steps) = (stored.iter().find(|it| it.name == source.name), source.steps());
        if let (Some(entry), None) = (entry, former) {
            check_meta_copies(entry, stored.len() + 1)?;
        }
        if steps == 0 || former.is_some_and(|former| steps <= former.steps()) {
            return Ok(());
        }
        let others = stored.iter().filter(|it| it.name != source.name).map(IntentionSource::steps);
        EntryBudget::default()
            .spend_steps(steps + others.sum::<u64>())
            .map_err(|error| format!("together with the other intentions for {destination:?}, {error}"))
    }
}

impl Route {
    fn steps(&self) -> u64 {
        let Some(http) = self.condition.as_ref().and_then(|it| it.http.as_ref()) else { return 0 };
        let others =
            http.header.iter().map(|it| &it.regex).chain(http.query_param.iter().map(|it| &it.regex));
        others.chain([&http.path_regex]).map(|text| pattern::steps(text)).sum()
    }
}

impl IntentionSource {
    fn steps(&self) -> u64 {
        self.permissions.iter().map(Permission::steps).sum()
    }
}

impl Permission {
    fn steps(&self) -> u64 {
        self.patterns().map(pattern::steps).sum()
    }

    /// Returns the fields for regular expressions, also the empty ones.
    fn patterns(&self) -> impl Iterator<Item = &str> {
        let all = self.http.iter();
        all.flat_map(|http| http.header.iter().map(|it| &*it.regex).chain([&*http.path_regex]))
    }
}

/// Adds steps to a cost until it is above `bytes_max`.
fn add_steps(mut cost: usize, mut steps: impl Iterator<Item = u64>, bytes_max: usize) -> usize {
    while cost <= bytes_max
        && let Some(more) = steps.next()
    {
        cost = cost.saturating_add(usize::try_from(more).unwrap_or(usize::MAX));
    }
    cost
}

fn check_meta_copies(entry: &ConfigEntry, sources: usize) -> Result<(), String> {
    match bytes_of(&entry.meta) {
        bytes if bytes.saturating_mul(sources) <= META_COPIES_BYTES_MAX => Ok(()),
        bytes => Err(format!(
            "Meta has {bytes} bytes, and each of {sources} sources gets a copy; at most {META_COPIES_BYTES_MAX} bytes are allowed for all copies"
        )),
    }
}
