//! Runs the cases in `cases.txt`.

use std::collections::BTreeSet;

use super::*;
use crate::host::stored::Abandoned;
use lictor_catalog::{Rotation, federation::PrimaryRole};

fn has(line: &str, flag: &str) -> bool {
    line.split(' ').any(|word| word == flag)
}

fn value<'a>(line: &'a str, key: &str, default: &'a str) -> &'a str {
    line.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('=')).unwrap_or(default)
}

fn ids(letters: &str) -> BTreeSet<Uuid> {
    letters.bytes().map(|letter| Uuid::from_u128(letter.into())).collect()
}

fn secrets(line: &str) -> HostSecrets {
    HostSecrets {
        number: value(line, "version", "5").parse().unwrap(),
        rotation: Rotation { number: value(line, "rotation", "1").parse().unwrap(), ..Rotation::default() },
        authority: value(line, "authority", "a").into(),
        server_keys: ids(value(line, "lists", "ABC")),
        primary_id: ids(value(line, "primary-id", "")).pop_first(),
        role: value(line, "epoch", "")
            .parse()
            .ok()
            .map(|epoch| PrimaryRole { epoch, ..PrimaryRole::default() }),
        ..HostSecrets::default()
    }
}

fn answer(line: &str) -> Answer {
    let key = ids(&line[..1]).pop_first().filter(|_| !has(line, "own"));
    let pool = if has(line, "primary") { Kind::Wan } else { Kind::Lan };
    let server = Evidence {
        from: key.map(|_| (([10, 0, 0, 1], 8300).into(), pool)),
        key: key.filter(|_| !has(line, "unproved")),
        has_unverified_address: has(line, "heard"),
        accessor: key,
        is_member: !has(line, "outside-gossip"),
        is_foreign: has(line, "foreign"),
        is_overruled: has(line, "overruled"),
    };
    let offer = SecretsResponse {
        secrets: secrets(line),
        is_on_hold: has(line, "on-hold"),
        datacenter_id: ids(value(line, "id", "")).pop_first(),
        is_from_leader: has(line, "leader"),
        ..SecretsResponse::default()
    };
    Answer { server, status: HostStatus { secrets: Ok(offer), validity: None, removed_servers: None } }
}

#[test]
fn host_believes_the_servers_that_the_cases_name() {
    for case in include_str!("cases.txt").split("\n== ").skip(1) {
        let [title, host, servers @ ..] = &Vec::from_iter(case.trim().lines())[..] else { panic!("{case}") };
        let stored = Stored {
            secrets: (!has(host, "empty")).then(|| secrets(host)),
            removed_servers: ids(value(host, "removed", "")),
            abandoned: Abandoned { ids: ids(value(host, "abandoned", "")), ..Abandoned::default() },
            ..Stored::default()
        };
        let answers = Vec::from_iter(servers.iter().map(|line| answer(line)));
        for (line, answer) in servers.iter().zip(&answers) {
            let claim = match line.split(' ').nth(1) {
                Some("validity") => Claim::Validity,
                Some("removals") => Claim::RemovedServers,
                _ => Claim::Secrets(&answers),
            };
            let verdict =
                believe(&stored, answer, claim).err().map_or("believed".into(), |doubt| format!("{doubt:?}"));
            assert_eq!(verdict, line.split_once(" -> ").unwrap().1, "{title}: {line}");
        }
    }
}
