//! Tests of how the duties follow the leadership of this server.

use super::*;
use crate::{leader::tokens::prepare_acls, tokens::acls::AclSettings};
use lictor_catalog::acl::Builtin;
use lictor_raft::{Leadership, ProposeError};

/// A server whose role is set by the test, and which runs the duties of the leader. Raft leads all the time.
struct Scene {
    raft: Raft,
    /// The term in which Raft leads.
    term: u64,
    duties: Duties,
    leadership: watch::Sender<Leadership>,
    ready: watch::Receiver<bool>,
    shutdown: CancellationToken,
    tasks: [tokio::task::JoinHandle<()>; 2],
    _members: watch::Sender<Members>,
}

/// Manages the only server.
fn voters_task(shutdown: &CancellationToken) -> VotersTask {
    let rpc = lictor_rpc::Client::new(lictor_rpc::Settings::default(), shutdown.clone());
    VotersTask {
        node_id: uuid::Uuid::nil(),
        datacenter: "dc1".into(),
        rpc,
        pool: None,
        poll: Default::default(),
        reports: Default::default(),
        expected: 1,
        health: Default::default(),
        configured: Default::default(),
    }
}

impl Scene {
    async fn start() -> Scene {
        let shutdown = CancellationToken::new();
        let (raft, raft_task) = start_raft(&shutdown).await;
        let Leadership::Leads { term } = *raft.leadership().borrow() else { panic!("Raft must lead") };
        let suspicion = Suspicion { multiplier: 4, probe_interval: Duration::from_secs(1) };
        let acls = AclSettings { initial_management: Secret("m".into()), ..AclSettings::new("dc1".into()) };
        let duties =
            Duties::new(member(), MassFailure::default(), suspicion, voters_task(&shutdown), Some(acls));
        let (leadership, role) = watch::channel(Leadership::None);
        let (members, known) = watch::channel(Members::new());
        let (ready, is_ready) = watch::channel(true);
        let task = tokio::spawn(duties.clone().run(raft.clone(), role, known, ready, shutdown.clone()));
        let tasks = [raft_task, task];
        Scene { raft, term, duties, leadership, ready: is_ready, shutdown, tasks, _members: members }
    }

    /// Changes the role of this server, and waits until the cluster is ready or not ready.
    async fn set(&mut self, leadership: Leadership, ready: bool) {
        self.leadership.send_replace(leadership);
        within_deadline(self.ready.wait_for(|now| *now == ready)).await.expect("the duties are running");
    }

    async fn write(&self, command: Command) {
        self.raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }

    fn has_own_node(&self) -> bool {
        self.raft.catalog().node("oak").is_some()
    }

    async fn stop(self) {
        self.shutdown.cancel();
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}

async fn within_deadline<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("the condition is met in time")
}

/// Waits until the timers of an [`ExpiryTask`] meet a condition.
async fn wait_for_timer(expiry: &ExpiryTask, condition: impl Fn(Option<Instant>) -> bool) -> Option<Instant> {
    let met = async {
        loop {
            let next = expiry.timers().next();
            if condition(next) {
                return next;
            }
            tokio::task::yield_now().await;
        }
    };
    within_deadline(met).await
}

#[tokio::test]
async fn duties_start_and_end_with_each_leadership() {
    let mut scene = Scene::start().await;
    scene.set(Leadership::None, false).await;
    assert!(!scene.has_own_node(), "a server without leadership writes nothing");
    let leads = Leadership::Leads { term: scene.term };
    scene.set(leads, true).await;
    assert!(scene.has_own_node(), "the leader is ready when it has registered itself");

    scene.set(Leadership::None, false).await;
    scene.write(Command::Deregister { node: "oak".into(), target: Target::Node }).await;
    let (node_id, address) = (Uuid::from_u128(2), ([127, 0, 0, 2], 8300).into());
    scene.set(Leadership::Follows { term: scene.term + 1, node_id, address }, true).await;
    assert!(!scene.has_own_node(), "the duties have stopped");
    scene.leadership.send_replace(leads);
    let registered = async {
        while !scene.has_own_node() {
            let changed = scene.raft.subscribe(vec![Topic::Nodes]);
            if !scene.has_own_node() {
                changed.await;
            }
        }
    };
    within_deadline(registered).await;
    scene.stop().await;
}

#[tokio::test]
async fn session_timers_start_again_with_each_leadership() {
    let mut scene = Scene::start().await;
    scene.write(registered("ash")).await;
    scene.write(session(1, 3_600_000_000_000)).await;
    let leads = Leadership::Leads { term: scene.term };
    scene.set(leads, true).await;
    let expiry = scene.duties.expiry.clone();
    let first = wait_for_timer(&expiry, |next| next.is_some()).await;
    scene.set(Leadership::None, false).await;
    assert_eq!(expiry.timers().next(), None, "only the leader has timers");
    scene.set(leads, true).await;
    let second = wait_for_timer(&expiry, |next| next.is_some()).await;
    assert!(second > first, "the session has its full TTL again");
    scene.stop().await;
}

/// Its client may have renewed the session at the new leader.
#[tokio::test]
async fn deposed_leader_ends_no_session() {
    let shutdown = CancellationToken::new();
    let (raft, raft_task) = start_raft(&shutdown).await;
    for command in [registered("ash"), session(1, 1)] {
        raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }
    let Leadership::Leads { term } = *raft.leadership().borrow() else { panic!("Raft must lead") };
    let deposed = Term::new(raft.clone(), term - 1, Default::default());
    assert_eq!(deposed.propose(registered("elm")).await, Err(ProposeError::NoLeader));
    let (expiry, start) = (ExpiryTask::default(), now());
    let task = tokio::spawn(expiry.clone().run(deposed, shutdown.clone()));
    // After an attempt, the timer is set to the next one.
    wait_for_timer(&expiry, |next| next > Some(start + Duration::from_secs(4))).await;
    raft.propose(registered("fir"), Proposer::Agent).await.unwrap().unwrap();
    assert_eq!(raft.catalog().sessions().count(), 1);
    shutdown.cancel();
    task.await.unwrap();
    raft_task.await.unwrap();
}

#[tokio::test]
async fn leader_creates_the_anonymous_token_and_deletes_expired_ones() {
    let mut scene = Scene::start().await;
    scene.set(Leadership::None, false).await;
    scene.set(Leadership::Leads { term: scene.term }, true).await;
    let created = scene.raft.subscribe(vec![Topic::AclObject(ANONYMOUS)]);
    if scene.raft.catalog().token(ANONYMOUS).is_none() {
        within_deadline(created).await;
    }
    let accessor = Uuid::from_u128(7 << 96);
    let (now, expires_at) = (1, Some(2));
    let secret = Secret(Uuid::from_u128(8 << 96).to_string().into());
    let token = TokenWrite { accessor, secret, expires_at, now, ..TokenWrite::default() };
    let deleted = async {
        let changed = scene.raft.subscribe(vec![Topic::AclObject(accessor)]);
        scene.write(Command::Acl(AclWrite::CreateToken(token.into()))).await;
        changed.await;
        let changed = scene.raft.subscribe(vec![Topic::AclObject(accessor)]);
        if scene.raft.catalog().token(accessor).is_some() {
            changed.await;
        }
    };
    within_deadline(deleted).await;
    assert!(scene.raft.catalog().token(accessor).is_none());
    scene.stop().await;
}

#[tokio::test]
async fn first_leader_creates_the_token_with_all_rights() {
    let mut scene = Scene::start().await;
    scene.set(Leadership::Leads { term: scene.term }, true).await;
    let token = || scene.raft.catalog().token_by_secret("m").cloned();
    let created = async {
        while token().is_none() {
            let changed = scene.raft.subscribe(vec![Topic::Acl(Table::AclTokens)]);
            if token().is_none() {
                changed.await;
            }
        }
    };
    within_deadline(created).await;
    let created = token().unwrap();
    assert_eq!(&*created.description, "Initial Management Token");
    assert_eq!(created.links.policies, [Builtin::GlobalManagement.id()]);
    assert!(scene.raft.catalog().acl_reset_index().is_some(), "the ACLs are bootstrapped");

    let delete = AclWrite::DeleteToken { accessor: created.accessor, caller: None };
    scene.write(Command::Acl(delete)).await;
    let next_leader = Term::new(scene.raft.clone(), scene.term, Default::default());
    prepare_acls(next_leader, Secret("m".into())).await;
    assert_eq!(token(), None, "a deleted token does not return with the next leader");
    scene.stop().await;
}
