//! Every wrong result that the judges accept, and every combination of faults that the seeds leave out.
//!
//! A judge accepts a wrong result only by naming an [`Exception`], which counts it. A run prints these counts.
//!
//! A new entry starts as a known defect, unless an issue gives it another class. An entry leaves that class only by a repair,
//! which deletes it. A sentence in the manual does not turn a defect into a choice.

use std::{collections::BTreeMap, fs, path::Path, sync::Mutex};

use self::Class::{Choice, KnownDefect, Unavoidable};

scenarios![manual_states_each_choice];

/// Why an exception exists.
pub enum Class {
    /// The reason why no agent could know better.
    Unavoidable(&'static str),
    /// A page in `docs`, and the words with which it states this behaviour.
    Choice(&'static str, &'static str),
    /// What is wrong with lictor, or what the simulator does not test. Its repair deletes the exception.
    KnownDefect(&'static str),
}

macro_rules! exceptions {
    ($($name:ident: $class:expr,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Exception { $($name),+ }

        const ALL: &[(Exception, Class)] = &[$((Exception::$name, $class)),+];
    };
}

exceptions! {
    // Wrong answers and other results.
    ChangeOnItsWay: Unavoidable("Checks, gossip and replication take time. A change has 30 s, or 90 s if the agent is cut off from the servers."),
    NoWorkingServers: Unavoidable("Only the servers can add an instance, or bring news from another datacenter."),
    UnreliableGossip: Unavoidable("Across a cut, a freeze or a poor network, a living host looks like a dead one."),
    OutdatedGossip: Unavoidable("A member that was cut off passes on old news until their host refutes them."),
    NoWitness: Unavoidable("The agent reaches no member that knew the host before it died."),
    LastResort: Unavoidable("The name has no living instance and no failover, and its hosts may only be cut off."),
    CatalogGoesBack: Unavoidable("An operator has replaced the catalog by an earlier one, or forced a move of the primary role. Later requests are judged."),
    LosesReplicas: Unavoidable("The agent has lost its data, and has nothing to answer from."),
    HasOlderData: Unavoidable("An agent learns only from the servers that its disk is an older copy."),
    LacksRights: Unavoidable("The token of the agent may not read the data."),
    IsForeign: Unavoidable("The server belongs to another datacenter with the same name."),
    NoDescriptors: Unavoidable("Without free descriptors, an agent can neither start nor accept a connection."),
    RepeatedSerials: Unavoidable("After all servers went back to older disks, none knows the last serial of the zone."),
    IncomparableHistories: Unavoidable("Servers record changes with their own disks and clocks, which a fault has changed."),
    LeaderSeesFailure: Choice("operate/members.md", "Its check `serfHealth` is critical, so DNS responses leave out its services"),
    HeldBackFailure: Choice("operate/members.md", "The catalog keeps these hosts as healthy, sessions continue"),
    RemovedVoter: Choice("operate/members.md", "The leader removes a failed server from the Raft peers"),
    ExitAfterFailedSync: Choice("reference/membership.md", "The server exits, because it cannot know what its disk has stored"),
    OldStoredReplica: Choice("operate/members.md", "A power failure loses the changes since the replica was last saved"),
    ClientLosesOtherDatacenter: Choice("connect/dns.md", "the agent forwards each query to a server, and the query fails while `south` cannot be reached"),
    AuditLineNearCrash: Choice("reference/audit-lines.md", "The lines of its last requests are then missing"),
    UnsignedReport: Choice("operate/outages.md", "Without signatures, only DNS and gRPC in the same datacenter follow a report"),
    ReportOnlyRemoves: Choice("operate/outages.md", "Such a report can only remove instances, because it bypasses access control"),
    DeniedWrite: Choice("reference/stale-responses.md", "Denied writes cause no report"),
    JoinNeedsTcp: Choice("reference/stale-responses.md", "An agent that starts gets its list of members over TCP"),
    HostMissesNewKey: Choice("reference/secrets.md", "A host that can open no connection to a server in that time counts as failed until it can"),
    WrittenFailure: KnownDefect("An agent that sees no leader, even in gossip, can keep an instance in stale responses after its host has written the failure."),
    TwoSurvivors: KnownDefect("If all but two members die together, a dead host or a failed instance can stay in stale responses for up to 60 s."),
    ClientKeepsBlockedServer: KnownDefect("A client agent keeps a server that cannot open connections, so HTTP for another datacenter fails."),
    RedialsForOlderReplica: KnownDefect("If all servers restart with an older replica of an unreachable datacenter, up to 100 client agents connect every second."),
    RedialsWithOldCertificate: KnownDefect("In a small datacenter, a client agent that loses large packets and so misses a rotation connects every second."),
    RedialsWithoutReplica: KnownDefect("While servers without a leader have no replica to send, or only an older one, up to 100 client agents connect every second."),
    RedialsWithDeletedToken: KnownDefect("A client agent whose token was deleted connects to every server every 10 s, once for each replica."),
    SecondDialInPause: KnownDefect("While three servers are paused, a client agent may open two connections to each of the other two."),
    ReportAtFormerServer: KnownDefect("If a client agent loses the connection to its server, that one shows its ended problems for up to 25 s."),
    JoinDuringNewKeys: KnownDefect("After a restore, `join -wan` fails for the seconds in which a server has a new gossip key but does not use it yet."),

    // Combinations that are left out. Their counts are seeds or skipped checks.
    RestoreNeedsPrimary: Choice("reference/backups.md", "A secondary datacenter needs a global token from the primary one"),
    NewKeysWithLostData: KnownDefect("Untested: new keys or `lictor cert` while the catalog goes back, or a host or a token is lost for good."),
    InvitedHostLosesIdentity: KnownDefect("Untested: all invited servers are wiped, or a host is renamed, made foreign, or loses its token."),
    OnlyServerLosesData: KnownDefect("Untested: the only server of a datacenter is lost, wiped, recovered, or gets an older disk."),
    RecoveryOnReadReplica: KnownDefect("Untested: `raft recover` on a read replica, which then keeps a vote."),
    MistakeComesAlone: KnownDefect("Untested: a second fault beside one of tokens, clocks or identities."),
    ChangeComesAlone: KnownDefect("Untested: a second fault inside a datacenter whose hosts or data change, except beside a reboot."),
    StormJudgesOnlyAnswers: KnownDefect("Untested: whether writes succeed during a storm."),
    ReportsUnderTwoFaults: KnownDefect("Untested: a forced report of health under two faults."),
    PolicyWithLostData: KnownDefect("Untested: a name with a policy while data or a token is lost."),
    MoveWithLostData: KnownDefect("Untested: a move of the primary role beside a random fault that changes hosts, tokens or data."),
    ProbesOfSickServer: KnownDefect("Untested: checks of hosts without an agent while a server is sick."),
}

/// How often each exception has applied, by its name.
#[derive(Default)]
pub struct Counts(BTreeMap<String, u64>);

/// The counts of the seed that this process runs.
static COUNTS: Mutex<Counts> = Mutex::new(Counts(BTreeMap::new()));
/// The file in which a seed passes its counts to the runner.
const COUNTS_FILE: &str = "exceptions.json";

impl Exception {
    /// Returns the first exception whose condition holds.
    pub fn first<const N: usize>(candidates: [(bool, Exception); N]) -> Option<Exception> {
        candidates.into_iter().find_map(|(applies, exception)| applies.then_some(exception))
    }

    /// Counts one excused result.
    pub fn count(self) {
        *COUNTS.lock().unwrap().0.entry(format!("{self:?}")).or_default() += 1;
    }

    /// Returns `applies`, and counts one excused result if it is true. Call it only for a result that needs an excuse.
    pub fn excuses(self, applies: bool) -> bool {
        if applies {
            self.count();
        }
        applies
    }
}

impl Counts {
    /// Saves the counts of this process in the folder of its seed.
    pub fn save(folder: &Path) {
        fs::write(folder.join(COUNTS_FILE), serde_json::to_vec(&COUNTS.lock().unwrap().0).unwrap()).unwrap();
    }

    /// Adds the counts that a seed has saved.
    pub fn add_saved(&mut self, folder: &Path) {
        let saved = fs::read(folder.join(COUNTS_FILE)).unwrap();
        for (name, count) in serde_json::from_slice::<BTreeMap<String, u64>>(&saved).unwrap() {
            *self.0.entry(name).or_default() += count;
        }
    }

    /// Prints all exceptions, unless none has applied.
    pub fn print(&self) {
        if self.0.is_empty() {
            return;
        }
        println!("\nexcused in the seeds that passed:");
        for (exception, class) in ALL {
            let name = format!("{exception:?}");
            let reason = match class {
                Unavoidable(reason) => format!("unavoidable   {reason}"),
                Choice(page, _) => format!("choice        See docs/{page}."),
                KnownDefect(defect) => format!("known defect  {defect}"),
            };
            println!("{:7}  {name:28} {reason}", self.0.get(&name).unwrap_or(&0));
        }
    }
}

fn manual_states_each_choice() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    for (exception, class) in ALL {
        if let Choice(page, words) = class {
            let text = fs::read_to_string(docs.join(page)).unwrap().replace('\n', " ");
            assert!(text.contains(words), "{exception:?} is a choice, but docs/{page} lacks {words:?}");
        }
    }
}
