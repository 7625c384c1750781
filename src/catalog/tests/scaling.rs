//! Measures the CPU time of each command at a large size and at ten times that size. The time includes what follows
//! the command: the check of its rights, the journal, a replica, and loading a snapshot.
//!
//! `cargo test --release --lib scaling -- --ignored --nocapture` prints the table.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use super::*;

/// Returns the commands that prepare a catalog, and the command that is measured.
type Case = fn(usize) -> (Vec<Command>, Command);

/// Highest accepted ratio between the times at both sizes. Linear work has 10, and quadratic work 100.
const RATIO_MAX: f64 = 35.;
const SESSION: Uuid = Uuid::from_u128(1);

#[rustfmt::skip]
const CHECK_CASES: &[(&str, Case)] = &[
    ("register checks of a node", |n| (vec![], checks("", "critical", n))),
    ("register checks of an instance", |n| (vec![], checks("web", "critical", n))),
    ("register the same checks", |n| (vec![checks("web", "critical", n)], checks("web", "critical", n))),
    ("change all checks", |n| (vec![checks("web", "critical", n)], checks("web", "warning", n))),
    ("move all checks to the node", |n| (vec![checks("web", "critical", n)], checks("", "critical", n))),
    ("change one of many checks", |n| (vec![checks("", "critical", n)], checks("", "passing", 1))),
    ("register checks next to a node with as many", |n| (vec![checks("", "passing", n)], register(node("oak"), None, many(n, |at| check(&format!("x{at}"), "", "passing"))))),
    ("register checks of a node with instances", |n| (instances(n / 4), checks("", "critical", n))),
    ("register a check for each instance", |n| (instances(n), register(node("ash"), None, many(n, |at| check(&format!("c{at}"), &format!("i{at}"), "critical"))))),
    ("create a session with checks", |n| (vec![checks("", "passing", n)], session(SESSION, n))),
];

#[rustfmt::skip]
const OTHER_CASES: &[(&str, Case)] = &[
    ("register tags", |n| (vec![], register(node("ash"), Some(Service { tags: many(n, text).into(), ..service("web", "web") }), vec![]))),
    ("register metadata", |n| (vec![], register(Node { meta: Some((0..n).map(|at| (text(at), text(at))).collect()), ..node("ash") }, None, vec![]))),
    ("rename a service with checks", |n| (vec![checks("web", "critical", n)], register(node("ash"), Some(service("web", "db")), vec![]))),
    ("change a full node", |n| (full_node(n), register(Node { address: "10.0.0.2".into(), ..node("ash") }, None, vec![]))),
    ("deregister a full node", |n| (full_node(n), deregister("ash", Target::Node))),
    ("deregister a service with checks", |n| (vec![checks("web", "critical", n)], deregister("ash", Target::Service("web".into())))),
    ("deregister a check of a full node", |n| (full_node(n), deregister("ash", Target::Check("c0".into())))),
    ("fail a check with sessions", |n| (after(checks("", "passing", 1), many(n, |at| session(id(at), 1))), checks("", "critical", 1))),
    ("set a value", |n| (vec![], Command::Kv(KvWrite { key: "k".into(), value: vec![0; 50 * n].into(), ..KvWrite::default() }))),
    ("delete a tree", |n| (keys(KvVerb::Set, n), kv(KvVerb::DeleteTree, "".into()))),
    ("destroy a session with locks", |n| (locks(n), Command::Session(SessionWrite::Destroy(SESSION)))),
    ("end lock delays", |n| ([locks(n), vec![Command::Session(SessionWrite::Destroy(SESSION))]].concat(), Command::EndLockDelays(many(n, |at| (text(at).as_bytes().into(), n as u64 + 3))))),
    ("forget tombstones", |n| ([keys(KvVerb::Set, n), keys(KvVerb::Delete, n)].concat(), Command::ForgetTombstones { upto: u64::MAX })),
    ("transaction: 128 get-tree", |n| (keys(KvVerb::Set, n / 4), Command::Txn(many(128, |_| Op::Kv(KvOp { verb: "get-tree".into(), ..KvOp::default() }))))),
    ("transaction: 128 checks of a full node", |n| (full_node(n / 8), Command::Txn(many(128, |at| Op::Check { verb: RowVerb::Set, check: Check { node: "ash".into(), ..check(&text(at), "", "passing") }.into() })))),
    ("transaction: 128 services of a full node", |n| (full_node(n), Command::Txn(many(128, |at| Op::Service { verb: RowVerb::Set, node: "ash".into(), service: service(&text(at), "db").into() })))),
    ("update coordinates", |n| (many(n, |at| register(node(&text(at)), None, vec![])), Command::Coordinates(many(n, |at| NodeCoordinate { node: text(at), ..NodeCoordinate::default() })))),
    ("create a query with tags", |n| (vec![], query(Query { name: "q".into(), service: ServiceQuery { tags: Some(many(n, text).into()), ..ServiceQuery::default() }, ..Query::default() }))),
    ("destroy a session with queries", |n| ([locks(0), many(n, |at| query(Query { id: id(at), session: Some(SESSION), ..Query::default() }))].concat(), Command::Session(SessionWrite::Destroy(SESSION)))),
    ("restore", restore),
    ("create a token with policies", |n| (many(n, policy), token(0, many(n, |at| Link::Id(id(at)))))),
    ("create a role with identities", |n| (vec![], Command::Acl(AclWrite::CreateRole(RoleWrite { id: id(0), name: "r".into(), services: many(n, |at| ServiceIdentity { service: text(at), datacenters: vec![] }), ..RoleWrite::default() }.into())))),
    ("delete a policy with tokens", |n| (tokens(n), Command::Acl(AclWrite::DeletePolicy(id(0))))),
    ("delete a role among tokens", |n| (tokens(n), Command::Acl(AclWrite::DeleteRole(id(0))))),
    ("expire tokens", |n| (tokens(n), Command::Acl(AclWrite::ExpireTokens { now: 9, only_local: false }))),
    ("delete an auth method with rules", binding_rules),
    ("delete copies of tokens", |n| (tokens(n), Command::Acl(AclWrite::Copy { deleted: many(n, |at| AclId::Token(id(at))), rows: vec![] }))),
];

#[test]
fn commands_with_many_checks_take_linear_time() {
    assert_linear(CHECK_CASES, 200);
}

#[test]
#[ignore = "a measurement that takes a minute without optimization"]
fn all_commands_take_linear_time() {
    assert_linear(&[CHECK_CASES, OTHER_CASES].concat(), 1_000);
}

/// A registration writes its checks together, and a transaction writes each one separately.
#[test]
fn checks_written_together_equal_those_written_one_by_one() {
    let mut random = fastrand::Rng::with_seed(1);
    let (mut together, mut separate) = (fixture(), fixture());
    for _ in 0..500 {
        let count = random.usize(1..8);
        let mut pick = |choices: &[&'static str]| choices[random.usize(..choices.len())];
        let mut random_check = || {
            let (id, owner) = (pick(&["a", "A", "b", "C", "c-web", "d"]), pick(&["", "web", "WEB", "db"]));
            Check { node: "ash".into(), ..check(id, owner, pick(&["passing", "warning", "critical"])) }
        };
        let checks: Vec<Check> = (0..count).map(|_| random_check()).collect();
        let ops = checks.iter().map(|check| Op::Check { verb: RowVerb::Set, check: check.clone().into() });
        let (_, expected) = separate.apply(Command::Txn(ops.collect()));
        let (_, changes) = together.apply(register(node("ash"), None, checks));
        together.assert_consistent();
        assert!(together.rows().eq(separate.rows()));
        let topics = |changes: Changes| changes.topics.into_iter().collect::<std::collections::HashSet<_>>();
        assert_eq!(topics(changes), topics(expected));
    }
}

fn assert_linear(cases: &[(&str, Case)], size: usize) {
    let mut slow = Vec::new();
    for (name, case) in cases {
        let [small, large] = [size, 10 * size].map(|size| measure(case(size)));
        let ratio = large.as_secs_f64() / small.as_secs_f64();
        println!("{name:<45} {small:>10.2?} {large:>10.2?} {ratio:>6.1}");
        slow.extend((ratio > RATIO_MAX).then_some((name, ratio)));
    }
    assert!(slow.is_empty(), "ten times the size costs too much: {slow:?}");
}

/// Returns the lowest CPU time of three runs.
fn measure((preparation, command): (Vec<Command>, Command)) -> Duration {
    let cpu_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
    let mut prepared = Catalog::default();
    for command in preparation {
        prepared.apply(command).0.expect("the preparation is valid");
    }
    let run = || {
        let (mut catalog, mut replica, command) = (prepared.clone(), Catalog::default(), command.clone());
        let rows = prepared.row_keys().filter_map(|key| prepared.replica_row(&key));
        replica.merge(Uuid::nil(), &prepared.indexes(), rows).unwrap();
        let start = cpu_time();
        let rights = catalog.needs(&command).into_iter().flat_map(|need| need.any_of).collect();
        let (reply, changes) = catalog.apply(Command::Permitted { command: command.into(), rights });
        reply.expect("the command is valid");
        let mut journal = Journal::default();
        journal.add(&changes);
        let changed = journal.since(prepared.index()).unwrap_or_else(|| catalog.row_keys().collect());
        let rows = changed.iter().filter_map(|key| catalog.replica_row(key));
        replica.merge(Uuid::nil(), &catalog.indexes(), rows).unwrap();
        Catalog::from_rows(catalog.rows().map(Ok::<_, Mismatch>)).unwrap();
        cpu_time() - start
    };
    run().min(run()).min(run())
}

fn many<T>(count: usize, item: impl Fn(usize) -> T) -> Vec<T> {
    (0..count).map(item).collect()
}

fn after(first: Command, rest: Vec<Command>) -> Vec<Command> {
    [vec![first], rest].concat()
}

fn text(number: usize) -> Text {
    format!("c{number}").into()
}

/// Returns an ID that is not reserved.
fn id(number: usize) -> Uuid {
    Uuid::from_u128((1 << 100) + number as u128)
}

/// Registers checks on `ash`, of the service with this ID or of the node.
fn checks(service_id: &str, status: &str, count: usize) -> Command {
    let own = (!service_id.is_empty()).then(|| service(service_id, "web"));
    register(node("ash"), own, many(count, |at| check(&text(at), service_id, status)))
}

fn instances(count: usize) -> Vec<Command> {
    many(count, |at| register(node("ash"), Some(service(&format!("i{at}"), "web")), vec![]))
}

/// Registers a node with many instances and as many checks of its own.
fn full_node(count: usize) -> Vec<Command> {
    [instances(count), vec![checks("", "critical", count)]].concat()
}

fn session(id: Uuid, checks: usize) -> Command {
    let (node, node_checks) = ("ash".into(), Some(many(checks, text).into()));
    let session = Session { id, node, node_checks, lock_delay: 1, ..Session::default() };
    Command::Session(SessionWrite::Create(session.into()))
}

fn kv(verb: KvVerb, key: Text) -> Command {
    Command::Kv(KvWrite { verb, key: key.as_bytes().into(), ..KvWrite::default() })
}

fn keys(verb: KvVerb, count: usize) -> Vec<Command> {
    many(count, |at| kv(verb, text(at)))
}

fn locks(count: usize) -> Vec<Command> {
    [vec![checks("", "passing", 0), session(SESSION, 0)], keys(KvVerb::Lock(SESSION), count)].concat()
}

fn query(query: Query) -> Command {
    Command::Query(QueryWrite::Create(query.into()))
}

fn restore(count: usize) -> (Vec<Command>, Command) {
    let mut original = Catalog::default();
    full_node(count).into_iter().for_each(|command| drop(original.apply(command)));
    let (id, rows) = (id(0), original.rows().collect::<Arc<[Row]>>());
    let end = Command::Restore(Restore::End { id, rows: rows.len() as u64 });
    ([Restore::Begin { id }, Restore::Rows { id, rows }].map(Command::Restore).into(), end)
}

fn policy(number: usize) -> Command {
    let policy = Policy { id: id(number), name: text(number), ..Policy::default() };
    Command::Acl(AclWrite::CreatePolicy(policy.into()))
}

fn token(number: usize, policies: Vec<Link>) -> Command {
    let secret = Secret(id(number + (1 << 30)).to_string().into());
    let token =
        TokenWrite { accessor: id(number), secret, policies, expires_at: Some(1), ..Default::default() };
    Command::Acl(AclWrite::CreateToken(token.into()))
}

fn tokens(count: usize) -> Vec<Command> {
    after(policy(0), many(count, |at| token(at, vec![Link::Id(id(0))])))
}

fn binding_rules(count: usize) -> (Vec<Command>, Command) {
    let method = AuthMethod { name: "m".into(), kind: "jwt".into(), ..AuthMethod::default() };
    let rule = |at| {
        let (auth_method, bind_type) = ("m".into(), "role".into());
        let rule =
            BindingRule { id: id(at), auth_method, bind_type, bind_name: text(at), ..Default::default() };
        Command::Acl(AclWrite::CreateBindingRule(rule.into()))
    };
    let preparation = after(Command::Acl(AclWrite::SetAuthMethod(method.into())), many(count, rule));
    (preparation, Command::Acl(AclWrite::DeleteAuthMethod { name: "m".into(), only_local: false }))
}
