//! The rules for the backups, the events and the audit logs of agents that go through faults.

use std::fs;

use serde_json::Value;

use super::{clients::Kept, watch::Watch};
use crate::{
    exceptions::Exception,
    simulator::now,
    support::{run, security::ROOT},
    world::{Host, World},
};

/// A line may be lost if a server crashes within this many milliseconds around its write.
const LINE_DELAY: u64 = 12_000;

/// Turns on the audit log of a host, and the backups of a server. Both are on the disk that the faults fill.
pub fn configure(host: &Host) {
    let audit = host.folder.join("audit");
    fs::create_dir_all(&audit).unwrap();
    let audit = format!(r#"audit {{ file = "{}/", denied_per_second = 1000 }}"#, audit.display());
    let backup = if host.is_server { r#"backup { interval = "30s", keep = 2 }"# } else { "" };
    fs::write(host.folder.join("records.hcl"), format!("lictor {{\n{audit}\n{backup}\n}}")).unwrap();
}

/// Checks that each server has a backup that is not overdue, and that can be read.
pub fn check_backups(world: &mut World) {
    for at in world.datacenters().iter().flat_map(|datacenter| world.servers(datacenter)).collect::<Vec<_>>()
    {
        world.wait("a current backup", |world| {
            let state = world.api(at).get("/v1/agent/backup")?;
            let is_current =
                state["Error"] == "" && state["Last"]["AgeSeconds"].as_u64().is_some_and(|it| it <= 30);
            let name = state["Last"]["File"].as_str().filter(|_| is_current).ok_or(state.to_string())?;
            let file = world.hosts[at].data().join("backups").join(name);
            run(&mut world.cli(at, &["snapshot", "inspect", file.to_str().unwrap()])).success();
            Ok(())
        });
    }
}

/// Deletes a prefix in each datacenter, and checks its event.
pub fn delete_and_check_events(world: &mut World) {
    for datacenter in world.datacenters() {
        let prefix = format!("deleted-{}/", now());
        let api = world.api(world.servers(&datacenter)[0]);
        world.wait("a recursive deletion", |_| {
            api.put(&format!("/v1/kv/{prefix}key"), "1")?;
            api.send("DELETE", &format!("/v1/kv/{prefix}?recurse"), "")
        });
        check_event(world, &datacenter, &prefix);
    }
}

/// Checks that each server of a datacenter names the token that has deleted a prefix.
pub fn check_event(world: &mut World, datacenter: &str, prefix: &str) {
    for at in world.servers(datacenter) {
        world.wait("the event of a deletion", |world| {
            let events = world.api(at).get("/v1/operator/events?stale")?.to_string();
            events.contains(&format!("'{prefix}' was deleted (token ")).then_some(()).ok_or(events)
        });
    }
}

/// Checks that no audit log has the secret of a token. Each confirmed write of a key must have a line at a server, unless
/// a server was down or had a bad disk at that time.
pub fn check_audit_logs(world: &mut World, watch: &Watch, kept: &[Kept]) {
    world.wait("a line for each confirmed write", |world| {
        let mut written = String::new();
        for host in &world.hosts {
            let files = fs::read_dir(host.folder.join("audit")).unwrap();
            let text: String = files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
            let mut secrets = world.hosts.iter().map(|host| &*host.token).chain([ROOT]);
            assert_eq!(secrets.find(|secret| text.contains(secret)), None, "at {}", host.name);
            if host.is_server {
                let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
                written.extend(lines.filter(|it| it["result"] == "ok").map(|it| it["objects"].to_string()));
            }
        }
        let was_calm =
            |write: &Kept| watch.was_calm(write.time.saturating_sub(LINE_DELAY), write.time + LINE_DELAY);
        let keys = kept.iter().filter(|write| write.list.starts_with("/v1/kv"));
        let mut missing = keys.filter(|write| !written.contains(&format!("{}\"", write.name)));
        missing
            .find(|write| !Exception::AuditLineNearCrash.excuses(!was_calm(write)))
            .map_or(Ok(()), |it| Err(it.name.clone()))
    });
}
