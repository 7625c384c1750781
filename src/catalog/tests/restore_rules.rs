//! Runs the cases of `restore_rules.txt`.

use super::*;

fn id(number: &str) -> Uuid {
    Uuid::from_u128(number.parse::<u128>().unwrap() << 64)
}

fn number(id: Uuid) -> u128 {
    id.as_u128() >> 64
}

fn kv(verb: KvVerb, key: &str, value: &str) -> Command {
    Command::Kv(KvWrite { verb, key: key.into(), value: value.into(), flags: 0 })
}

fn on_node(name: &str, service: Option<Service>, checks: Vec<Check>) -> Command {
    Command::Register(Register { node: node(name), service, checks, skip_node_update: true }.into())
}

fn put(record: AnyRecord) -> Command {
    Command::Records { deleted: vec![], records: vec![record] }
}

fn delete(key: RecordKey) -> Command {
    Command::Records { deleted: vec![key], records: vec![] }
}

fn token(accessor: &str, policy: &str) -> Token {
    let links = Links { policies: vec![id(policy)], ..Links::default() };
    Token { accessor: id(accessor), secret: Secret(accessor.into()), links, ..Token::default() }
}

fn command(catalog: &Catalog, words: &[&str]) -> Command {
    let put_token = |token: Token| put(AnyRecord::AclTokens(token.into()));
    match *words {
        ["set", key, value] => kv(KvVerb::Set, key, value),
        ["delete", key] => kv(KvVerb::Delete, key, ""),
        ["lock", key, session] => kv(KvVerb::Lock(id(session)), key, session),
        ["unlock", key, session] => kv(KvVerb::Unlock(id(session)), key, session),
        ["session", session, node, behavior] => {
            let behavior = if behavior == "delete" { Behavior::Delete } else { Behavior::Release };
            let session =
                Session { id: id(session), node: node.into(), behavior, lock_delay: 9, ..Session::default() };
            Command::Session(SessionWrite::Create(session.into()))
        }
        ["end", session] => Command::Session(SessionWrite::Destroy(id(session))),
        ["wait"] => Command::EndLockDelays(
            catalog.lock_delays().map(|(key, delay)| (key.clone(), delay.since)).collect(),
        ),
        ["member", node] => on_node(node, None, vec![check(SERF_HEALTH, "", "passing")]),
        ["id", node, number] => register(with_id(node, number.parse().unwrap()), None, vec![]),
        ["cluster", name] => {
            let meta = Some(Map::from_iter([(SOURCE_KEY, Text::from(name))]));
            register(Node { meta, ..node(name) }, None, vec![])
        }
        ["instance", node, name] => on_node(node, Some(service(name, name)), vec![]),
        ["check", node, name, status] => on_node(node, None, vec![check(name, "", status)]),
        ["probe", node, name, status] => on_node(
            node,
            None,
            vec![Check { definition: Some(r#"{"TCP":"a:1"}"#.into()), ..check(name, "", status) }],
        ),
        ["remove", node] => deregister(node, Target::Node),
        ["remove", node, name] => deregister(node, Target::Service(name.into())),
        ["uncheck", node, name] => deregister(node, Target::Check(name.into())),
        ["query", query, name, ..] => {
            let session = words.get(3).map(|session| id(session));
            put(AnyRecord::Queries(
                Query { id: id(query), name: name.into(), session, ..Query::default() }.into(),
            ))
        }
        ["unquery", query] => delete(RecordKey::Queries(id(query))),
        ["method", name] => {
            put(AnyRecord::AclAuthMethods(AuthMethod { name: name.into(), ..AuthMethod::default() }.into()))
        }
        ["policy", name] => put(AnyRecord::AclPolicies(
            Policy { id: id(name), name: name.into(), ..Policy::default() }.into(),
        )),
        ["unpolicy", name] => delete(RecordKey::AclPolicies(id(name))),
        ["token", accessor, policy] => put_token(token(accessor, policy)),
        ["token", accessor, policy, secret] => {
            put_token(Token { secret: Secret(secret.into()), ..token(accessor, policy) })
        }
        ["local", accessor, policy] => put_token(Token { is_local: true, ..token(accessor, policy) }),
        ["login", accessor, policy, method] => {
            put_token(Token { is_local: true, auth_method: method.into(), ..token(accessor, policy) })
        }
        ["host", accessor, node] => {
            let host = crate::HostIdentity {
                node: node.into(),
                datacenter: self::node(node).datacenter,
                ..Default::default()
            };
            put_token(Token { host: Some(host.into()), ..token(accessor, "1") })
        }
        ["untoken", accessor] => delete(RecordKey::AclTokens(id(accessor))),
        _ => panic!("unknown write: {words:?}"),
    }
}

fn write(catalog: &mut Catalog, line: &str) {
    for step in line.split(';').filter(|step| !step.is_empty()) {
        let command = command(catalog, &Vec::from_iter(step.split_whitespace()));
        assert!(catalog.apply(command).0.unwrap().changed, "{step} changes nothing");
    }
}

/// Describes everything except the node `oak` and the checks of gossip.
fn describe(catalog: &Catalog) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut words = Vec::new();
    for entry in catalog.nodes() {
        let name = &*entry.node().name;
        words.extend((name != "oak").then(|| name.to_string()));
        words.extend(entry.instances().map(|instance| format!("{name}/{}", instance.service.id)));
        let checks = entry.all_checks().filter(|check| *check.id != *SERF_HEALTH);
        words.extend(checks.map(|check| format!("{name}!{}={}", check.id, check.status.as_str())));
    }
    words.extend(catalog.sessions().map(|session| format!("session:{}", number(session.id))));
    for entry in catalog.entries() {
        let holder = entry.session.map(|id| format!("@{}", number(id))).unwrap_or_default();
        let locks = if entry.lock_index > 0 { format!("#{}", entry.lock_index) } else { String::new() };
        words.push(format!("{}={}{holder}{locks}", text(&entry.key), text(&entry.value)));
    }
    words.extend(catalog.lock_delays().map(|(key, _)| format!("delay:{}", text(key))));
    words.extend(catalog.queries.values().map(|query| format!("query:{}={}", number(query.id), query.name)));
    for token in catalog.tokens() {
        let policies = Vec::from_iter(token.links.policies.iter().copied().map(number));
        words.push(format!("token:{}{policies:?}", number(token.accessor)));
    }
    words.join(" ")
}

/// Restores a snapshot through the log's commands, and returns the changes of the last one.
fn restore(catalog: &mut Catalog, snapshot: &Catalog, rule: RestoreRule) -> Changes {
    let id = Uuid::nil();
    let rows: Arc<[Row]> = snapshot.rows().collect();
    let end = Restore::EndWith { id, rows: rows.len() as u64, rule };
    let [_, _, (reply, changes)] = [Restore::Begin { id }, Restore::Rows { id, rows }, end]
        .map(|step| catalog.apply(Command::Restore(step)));
    reply.unwrap();
    catalog.assert_consistent();
    changes
}

#[test]
fn each_rule_gives_the_state_of_its_case() {
    let cases = include_str!("restore_rules.txt").replace("$1", &id("1").to_string());
    for case in cases.split("\n== ").skip(1) {
        let mut lines = case.lines().skip(1).filter_map(|line| line.split_once(':'));
        let mut snapshot = Catalog::default();
        write(&mut snapshot, "member oak");
        write(&mut snapshot, lines.next().unwrap().1);
        let mut current = snapshot.clone();
        write(&mut current, lines.next().unwrap().1);
        for (name, expected) in lines {
            let rule = match name {
                "whole" => RestoreRule::Whole,
                _ => RestoreRule::Written { is_secondary: name == "secondary" },
            };
            let mut restored = current.clone();
            restore(&mut restored, &snapshot, rule);
            assert_eq!(describe(&restored), expected.trim(), "{name}: {case}");
            if rule != RestoreRule::Whole {
                assert!(!restored.is_behind(&current), "{case}");
                let again = restore(&mut restored, &snapshot, rule);
                assert_eq!(again.topics, [Topic::Restoring], "a second restore changes nothing: {case}");
            }
        }
    }
}

#[test]
fn key_that_goes_back_gets_a_higher_index() {
    let mut snapshot = Catalog::default();
    write(&mut snapshot, "set a 1; set b 1");
    let mut catalog = snapshot.clone();
    write(&mut catalog, "set a 2");
    let changes = restore(&mut catalog, &snapshot, RestoreRule::Written { is_secondary: false });
    assert_eq!([b"a", b"b"].map(|key| catalog.entry_index(key)), [4, 2]);
    assert_eq!(changes.topics, [Topic::Kv("a".into()), Topic::Restoring]);
}
