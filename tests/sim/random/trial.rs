//! The course of one seed: the datacenters start, faults begin and end, and all rules are checked.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use fastrand::Rng;

use super::{
    certificates::Renewals,
    checks::{
        check_answers, check_https, check_kept, check_members, check_replicas, check_secondary, check_writes,
        check_writes_with_role,
    },
    chores::Chore,
    clients::{Client, FIXED, Kept, Round},
    dials::Dials,
    doubles,
    external::External,
    fault::Fault,
    followers::{Follower, check_followers},
    health_history::check_histories,
    large_keys::LargeKeys,
    messages,
    model::{ANNOUNCEMENT, LIMIT, Suspension},
    parents::check_parents,
    policy, records, repeats, replicas, reports,
    role::{Course, Moves},
    secondary::Secondary,
    services,
    setup::Setup,
    silence,
    sizes::Sizes,
    solo,
    states::check_states,
    tokens::User,
    undo::Mistakes,
    users::check_users,
    verdict::{check_green, check_lasting_faults},
    watch::Watch,
};
use crate::{
    exceptions::Exception,
    simulator::now,
    site::Site,
    support::system::{say, thread},
    world::{PRIMARY, World},
};

pub struct Trial<'a> {
    pub world: &'a mut World,
    pub watch: Watch,
    pub secondary: Secondary,
    pub followers: Vec<Follower>,
    pub external: Option<External>,
    /// The hosts of the service `solo`.
    solo_hosts: Vec<usize>,
    pub setup: &'a Setup,
    chores: Vec<Chore>,
    /// A machine with secrets of these datacenters. It runs until the faults end.
    double: Option<Site>,
}

/// The milliseconds for which a fault lasts at least, so that the rules with a limit apply.
const FAULT_MIN: u64 = LIMIT + 12_000;
const CHORE_PAUSE: Duration = Duration::from_secs(4);
/// The time in which a catalog that has gone back reaches the other agents.
const REPLICATION_TIME: Duration = Duration::from_secs(2);

impl Trial<'_> {
    /// Starts the datacenters and the judges, and runs a test.
    pub fn run(setup: &Setup, test: impl FnOnce(Trial) + Send) {
        say(&format!("{setup:?}"));
        setup.run(|world, recorded| {
            let double = setup.double.map(|double| double.prepare(world));
            // Like the clients, the secondary DNS server cannot distinguish an early image from a healthy server.
            let mut primaries = world.servers(PRIMARY);
            primaries.retain(|at| !Exception::HasOlderData.excuses(setup.has_early_image && *at == 0));
            let secondary = Secondary::start(primaries.into_iter().map(|at| world.api(at)).collect());
            for datacenter in world.datacenters() {
                let api = world.api(world.servers(&datacenter)[0]);
                world.wait("a fixed service", |_| api.put("/v1/catalog/register", FIXED));
            }
            let solo_hosts = setup.solo.map(|placement| solo::start(world, placement)).unwrap_or_default();
            let external = setup.has_external_checks.then(|| External::start(world));
            check_members(world);
            check_replicas(world);
            check_secondary(world, &secondary);
            let followers =
                setup.followers.iter().flat_map(|kind| world.all().into_iter().map(|at| (at, *kind)));
            let followers = followers.map(|(at, kind)| Follower::start(world, at, kind)).collect();
            let mut chores = Vec::from_iter(recorded.map(Chore::sources));
            chores.extend(setup.has_reloads.then(|| Chore::reloads(world)));
            say(&format!(
                "the hosts are {:?}",
                Vec::from_iter(world.hosts.iter().map(|host| &host.name).enumerate())
            ));
            let watch = Watch::start(world, &solo_hosts);
            test(Trial { watch, world, secondary, followers, external, solo_hosts, setup, chores, double });
        });
    }

    /// Begins and ends faults while clients work, and checks everything.
    pub fn go_through(mut self, faults: &[Fault], mut random: Rng) {
        say(&format!("the faults are {faults:?}"));
        if self.setup.has_policy {
            policy::write_and_check(self.world);
        }
        if self.setup.webhook.is_some() {
            messages::begin_outage(self.world, random.u64(20..80));
        }
        let sizes = Sizes::read(self.world);
        self.double.iter_mut().for_each(doubles::start);
        let loses_data = !faults.iter().all(Fault::keeps_data);
        if self.setup.changes_key && !Exception::NewKeysWithLostData.excuses(loses_data) {
            self.chores.push(Chore::key(self.world));
        }
        let mut suspensions = Vec::from_iter(faults.iter().flat_map(|fault| fault.suspensions(self.world)));
        let renewals = (self.setup.has_certificates
            && !Exception::NewKeysWithLostData.excuses(!keeps_secrets(self.world, faults)))
        .then(|| Chore::Renewals(Renewals::start(self.world)));
        if (self.setup.removes_host || self.setup.rotates)
            && !Exception::NewKeysWithLostData.excuses(!keeps_secrets(self.world, faults))
        {
            self.chores.extend(self.setup.removes_host.then(|| Chore::removal(self.world)));
            self.chores.extend(self.setup.rotates.then(|| Chore::rotation(self.world)));
            suspensions.push(Suspension::KeysChange);
        }
        // Their last check must follow the end of a rotation.
        self.chores.extend(renewals);
        self.chores.extend(self.setup.has_records.then(|| Chore::Mistakes(Mistakes::new(self.world))));
        self.chores.extend(self.setup.has_large_keys.then(|| Chore::LargeKeys(LargeKeys::new(self.world))));
        self.chores
            .extend((self.setup.role == Course::Alternates).then(|| Chore::Moves(Moves::new(self.world))));
        if faults.iter().any(|fault| fault.needs_confirmation(self.world)) {
            self.chores.push(Chore::confirmation(self.world));
        }
        let goes_back = faults.iter().any(|fault| matches!(fault, Fault::RollBack(hosts) if hosts.len() > 1));
        if Exception::RepeatedSerials.excuses(goes_back) {
            self.secondary.allow_repeated_serials();
        }
        let losing: Vec<String> = faults.iter().filter_map(|fault| fault.loses_writes(self.world)).collect();
        let snapshots: Vec<_> = faults.iter().map(|fault| fault.prepare(self.world)).collect();

        let round = Round::new();
        round.losing.lock().unwrap().clone_from(&losing);
        round.keeps_sessions.store(matches!(faults, [Fault::RestoreWritten(_), ..]), Relaxed);
        if matches!(faults, [Fault::EarlyImage { .. }]) {
            *round.early_image.lock().unwrap() = Some(self.world.api(0));
        }
        if self.setup.role == Course::Splits {
            *round.using_deposed_primary.lock().unwrap() = self.world.datacenters();
        }
        let mut chores = std::mem::take(&mut self.chores);
        thread::scope(|scope| {
            for client in clients(self.world, &self.watch, &round, faults, &mut random) {
                scope.spawn(|| client.work());
            }
            for chore in &mut chores {
                let (round, mut random) = (&round, random.fork());
                scope.spawn(move || {
                    while !round.is_over.load(Relaxed) {
                        thread::park_timeout(CHORE_PAUSE);
                        chore.step(&mut random);
                    }
                });
            }
            let has_writes =
                |_: &World| (round.kept.lock().unwrap().len() >= 3).then_some(()).ok_or("too few".into());
            self.world.wait("first writes", has_writes);
            self.watch.set_suspensions(suspensions);
            let dials = Dials::read(self.world);
            self.begin_faults(&round, faults, &snapshots, &mut random);
            round.using_deposed_primary.lock().unwrap().retain(|datacenter| datacenter == PRIMARY);
            silence::check_after_power_loss(self.world, faults);
            self.check_in_faults(&round, faults, &mut random);
            round.is_resting.store(false, Relaxed);
            self.heal(faults);
            round.using_deposed_primary.lock().unwrap().clear();
            dials.check(self.world, &losing, faults, self.setup.rotates);
            round.is_over.store(true, Relaxed);
        });

        let world = self.world;
        chores.iter_mut().for_each(|chore| chore.finish(world));
        check_followers(world, &self.followers);
        random.shuffle(&mut self.solo_hosts);
        if let [host, other] = self.solo_hosts[..] {
            solo::check_failover(world, host, other);
        }
        if let Some(external) = &mut self.external {
            external.check_change(world);
            external.check_steady(world, !losing.is_empty());
        }
        goes_back.then(|| self.secondary.forget());
        check_secondary(world, &self.secondary);
        check_replicas(world);
        let kept = check_round(world, &round);
        if self.setup.is_signed {
            check_parents(world);
        }
        if self.setup.has_policy {
            policy::write_and_check(world);
        }
        check_states(world);
        check_histories(world, faults);
        check_users(world, "web");
        if self.setup.has_records {
            records::check_backups(world);
            records::delete_and_check_events(world);
            records::check_audit_logs(world, &self.watch, &kept);
        }
        check_sizes(world, &sizes);
        if let Some(webhook) = &self.setup.webhook {
            messages::check(world, webhook, !loses_data && losing.is_empty());
        }
    }

    /// Begins the faults. A catalog that has gone back is judged again afterwards.
    pub fn begin_faults(
        &mut self,
        round: &Round,
        faults: &[Fault],
        snapshots: &[Option<Vec<u8>>],
        random: &mut Rng,
    ) {
        let world = &mut *self.world;
        repeats::start_writes(world, &mut random.clone());
        // A restore waits for a leader, so it is the last to begin.
        for (fault, snapshot) in faults.iter().zip(snapshots).rev() {
            fault.begin(world, snapshot.as_deref());
        }
        if faults.iter().any(|fault| fault.loses_writes(world).is_some()) {
            thread::park_timeout(REPLICATION_TIME);
            round.losing.lock().unwrap().clear();
            self.watch.end_losses();
        }
        if matches!(faults, [Fault::EarlyImage { .. }]) {
            world.wait("the other servers at the image", |world| {
                let peers = world.api(0).get("/v1/status/peers")?;
                if peers[1].is_string() { Ok(()) } else { Err(peers.to_string()) }
            });
            *round.early_image.lock().unwrap() = None;
        }
    }

    /// Checks what must work while the faults last.
    fn check_in_faults(&mut self, round: &Round, faults: &[Fault], random: &mut Rng) {
        let world = &mut *self.world;
        if Exception::StormJudgesOnlyAnswers.excuses(matches!(faults, [Fault::Storm(_)])) {
            return;
        }
        let mut end = now() + FAULT_MIN;
        let lasts = faults.iter().any(Fault::lasts);
        let mut stopped = Vec::new();
        if lasts && random.bool() {
            stopped.push(faults[0].hampered_host().unwrap_or_else(|| random.usize(..world.hosts.len())));
        }
        if let [Fault::BlockPort(cut_off, 8300)] = *faults {
            let neighbours = world.agents(&world.hosts[cut_off].datacenter);
            stopped.extend(neighbours.into_iter().rfind(|at| *at != cut_off));
            end += ANNOUNCEMENT;
        }
        for at in stopped {
            say(&format!("{} stops its instance", world.hosts[at].name));
            services::set_running(world.api(at), false);
        }
        check_writes(world, false);
        check_answers(world, faults, self.setup.removes_host || self.setup.rotates);
        reports::check_in_outage(world, faults);
        if self.setup.has_policy && !Exception::PolicyWithLostData.excuses(!keeps_secrets(world, faults)) {
            policy::check_in_fault(world);
        }
        self.external.iter_mut().for_each(|external| external.check_change(world));
        // These writes wait for their copies in the secondary datacenter.
        if !Exception::LacksRights.excuses(uses_token(faults, User::Replication)) {
            check_writes_with_role(world, true, self.setup.role);
        }
        if lasts {
            round.is_resting.store(true, Relaxed);
            world.wait("the end of the faults", |_| if now() >= end { Ok(()) } else { Err(String::new()) });
            check_lasting_faults(world, &Vec::from_iter(faults.iter().flat_map(Fault::dead_hosts).copied()));
            replicas::check_current(world);
            replicas::check_stored(world);
        }
    }

    /// Ends the faults, and checks that everything works again.
    fn heal(&mut self, faults: &[Fault]) {
        let world = &mut *self.world;
        say("the faults end");
        self.double = None;
        world.network.heal();
        world.hosts.iter().for_each(|host| services::set_running(host.api, true));
        if self.setup.has_policy {
            policy::give_up_lost_hosts(world, faults);
        }
        faults.iter().rev().for_each(|fault| fault.end(world));
        check_green(world);
        check_members(world);
        check_https(world);
        reports::check_ended(world);
        check_answers(world, &[], false);
        self.watch.set_suspensions(Vec::new());
        check_writes(world, false);
    }
}

/// Returns a client for each agent.
pub fn clients<'a>(
    world: &World,
    watch: &Watch,
    round: &'a Round,
    faults: &[Fault],
    random: &mut Rng,
) -> Vec<Client<'a>> {
    let client = |at: usize| {
        let datacenter = world.hosts[at].datacenter.clone();
        // Each datacenter has one busy client.
        let is_busy = at == world.clients(&datacenter)[0];
        Client {
            round,
            watch: watch.clone(),
            losing: Vec::new(),
            datacenters: world.datacenters().len(),
            api: world.api(at),
            others: world.agents(&datacenter).into_iter().map(|at| world.api(at)).collect(),
            loses_rights: uses_token(faults, User::Agent(at)),
            pause: Duration::from_millis(if is_busy { 200 } else { 2000 }),
            random: random.fork(),
            datacenter,
        }
    };
    world.all().into_iter().map(client).collect()
}

/// Returns whether the catalog and all tokens stay as they are.
fn keeps_secrets(world: &World, faults: &[Fault]) -> bool {
    faults.iter().all(|fault| {
        !matches!(fault, Fault::Lose(_)) && fault.of_token().is_none() && fault.loses_writes(world).is_none()
    })
}

fn uses_token(faults: &[Fault], user: User) -> bool {
    faults.iter().filter_map(Fault::of_token).any(|fault| fault.user == user)
}

/// Checks what the clients have seen. Returns the writes that were kept.
pub fn check_round(world: &mut World, round: &Round) -> Vec<Kept> {
    let mut kept = std::mem::take(&mut *round.kept.lock().unwrap());
    kept.retain(|write| !Exception::CatalogGoesBack.excuses(write.may_be_lost));
    check_kept(world, &kept);
    repeats::check_executed_once(world);
    let wrong_answers = round.wrong_answers.lock().unwrap();
    assert_eq!(wrong_answers.first(), None);
    let operations: usize = world.datacenters().iter().map(|dc| round.check_histories(dc)).sum();
    assert!(operations > 0, "no client has used a key or a lock");
    say(&format!("{} writes are kept, and {operations} operations are linearizable", kept.len()));
    kept
}

/// Checks that the agents have about as many tasks, sockets and files as before the faults.
pub fn check_sizes(world: &mut World, before: &Sizes) {
    world.wait("the former sizes", |world| {
        Sizes::read(world)
            .find_growth(before, 0.25, 15.0, |name| ["tasks", "sockets", "files"].contains(&name))
    });
}
