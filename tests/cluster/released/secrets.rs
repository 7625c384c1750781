//! Hosts from `lictor init` of the released program are upgraded, removed, restored and rotated.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use crate::{
    mesh_proxy::traffic::{exchange, start_service},
    support::{
        DEADLINE, Finished, Folder, Process, exchange_tcp, fresh_address, lictor_path, piped, poll, query,
        released_program, run, wait_for,
    },
};

struct Site {
    name: &'static str,
    address: Ipv4Addr,
    program: PathBuf,
    agent: Option<Process>,
    folder: Folder,
}

impl Site {
    /// Runs `lictor init`, and starts the agent with the service `web`.
    fn join(name: &'static str, program: &Path, arguments: &[&str]) -> Site {
        let mut site = Site {
            name,
            address: fresh_address(),
            program: program.into(),
            agent: None,
            folder: Folder::new(),
        };
        site.init(arguments);
        site.folder.write("web.hcl", r#"service { name = "web" port = 80 }"#);
        site.start();
        assert!(site.init(arguments).contains("is a healthy member"));
        site
    }

    fn init(&self, arguments: &[&str]) -> String {
        let mut init = self.command(&["init", &format!("-node={}", self.name)]);
        init.args([format!("-bind={}", self.address), format!("-client={}", self.address)]);
        run(init.arg(format!("-dir={}", self.folder.display())).args(arguments)).success()
    }

    fn start(&mut self) {
        self.agent = None;
        let agent =
            Process::start(&mut self.command(&["agent", &format!("-config-dir={}", self.folder.display())]));
        agent.wait_for_log("agent running!");
        self.agent = Some(agent);
    }

    fn upgrade(&mut self) {
        self.program = lictor_path().into();
        self.start();
        self.init(&[]);
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = piped(&self.program);
        command
            .args(words)
            .env("LICTOR_DIR", &self.folder)
            .env_remove("CONSUL_HTTP_ADDR")
            .env_remove("CONSUL_HTTP_TOKEN");
        command
    }

    /// Repeats a command until it succeeds with this text, and returns its output.
    fn run_until(&self, words: &[&str], text: &str) -> String {
        let finished = || run(&mut self.command(words));
        let is_expected = |finished: &Finished| finished.is_success() && finished.stdout.contains(text);
        let state = || finished().text() + &self.agent.as_ref().unwrap().log();
        wait_for(&format!("{words:?} at {}", self.name), || Some(finished()).filter(is_expected), state)
            .stdout
    }

    fn invite(&self, flags: &[&str]) -> String {
        let created = self.run_until(&[&["invite", "-format=json"], flags].concat(), "");
        serde_json::from_str::<Value>(&created).unwrap()["Invitation"].as_str().unwrap().into()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).unwrap().trim().into()
    }

    /// Returns the keys of its pool.
    fn keys(&self) -> Vec<String> {
        serde_json::from_str(&self.read("data/serf/local.keyring")).unwrap()
    }
}

/// The agents that are asked all the time, and the addresses that they must return for `web` in the primary datacenter.
#[derive(Clone, Default)]
struct Expected {
    asked: Vec<Ipv4Addr>,
    returned: Vec<Ipv4Addr>,
}

/// Ends the load, also after a panic.
struct EndOfLoad<'a>(&'a AtomicBool);

impl Drop for EndOfLoad<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Expected {
    fn check(&self) -> Result<(), String> {
        let packet = query("web.service.dc1.consul.", RecordType::A).to_vec().unwrap();
        self.asked.iter().try_for_each(|agent| {
            let response = exchange_tcp((*agent, 8600).into(), &packet, DEADLINE)
                .map_err(|error| format!("{agent}: {error}"))?;
            let has = |host: &Ipv4Addr| {
                response.answers.iter().any(|record| record.data.to_string() == host.to_string())
            };
            if self.returned.iter().all(has) { Ok(()) } else { Err(format!("{agent} returns {response}")) }
        })
    }
}

/// Either the servers or the client agent with its command have the released version.
#[test]
fn removals_work_between_this_version_and_the_released_one() {
    let Some(released) = released_program() else { return };
    for (servers, client) in [(&*released, Path::new(lictor_path())), (Path::new(lictor_path()), &*released)]
    {
        let oak = Site::join("oak", servers, &[]);
        let elm = Site::join("elm", servers, &[&oak.invite(&["-server"])]);
        let ash = Site::join("ash", client, &[&oak.invite(&[])]);
        let printed =
            run(&mut ash.command(&["remove", "-token", &oak.read("keys/admin.token"), "elm"])).success();
        assert!(printed.contains("Removed elm") && printed.contains("knows all secrets"), "{printed}");
        drop(elm);
        let agent = ash.agent.as_ref().unwrap();
        wait_for(
            "the list",
            || ash.folder.join("data/removed-servers.json").exists().then_some(()),
            || agent.log(),
        );

        let _removal = Process::start(&mut oak.command(&["remove", "ash"]));
        agent.wait_for_log("this host was removed");
    }
}

#[test]
fn released_server_joins_after_a_restore_and_follows_the_next_one() {
    let Some(released) = released_program() else { return };
    let oak = Site::join("oak", Path::new(lictor_path()), &[]);
    let file = oak.folder.join("saved.snap").display().to_string();
    let admin = format!("-token={}", oak.read("keys/admin.token"));
    oak.run_until(&["kv", "put", "name", "first"], "Success");
    oak.run_until(&["snapshot", "save", &file], "Saved");
    oak.run_until(&["snapshot", "restore", &file], "Restored");
    oak.run_until(&["kv", "put", "name", "second"], "Success");

    let elm = Site::join("elm", &released, &[&oak.invite(&["-server"])]);
    elm.run_until(&["kv", "get", &admin, "-stale", "name"], "second");
    run(&mut oak.command(&["snapshot", "restore", &file])).success();
    elm.run_until(&["kv", "get", &admin, "-stale", "name"], "first");
}

#[test]
fn released_datacenters_are_upgraded_and_rotated_under_load() {
    let Some(released) = released_program() else { return };
    let oak = Site::join("oak", &released, &[]);
    let invitation = oak.invite(&["-uses=3"]);
    let [ash, mut fir, gone] = ["ash", "fir", "gone"].map(|name| Site::join(name, &released, &[&invitation]));
    let far = Site::join("far", &released, &[&oak.invite(&["-datacenter=dc2"])]);
    let (first_keys, first_admin) = (oak.keys(), oak.read("keys/admin.token"));
    fir.agent = None;
    let mut sites = [oak, far, ash];
    let all = Expected {
        asked: sites.iter().map(|site| site.address).collect(),
        returned: vec![sites[0].address, sites[2].address],
    };
    let (expected, is_over) = (Mutex::new(Expected::default()), AtomicBool::new(false));
    let expect = |new: &Expected| {
        wait_for("the right answers", || new.check().ok(), || new.check().unwrap_err());
        new.clone_into(&mut expected.lock().unwrap());
    };

    thread::scope(|scope| {
        let _end = EndOfLoad(&is_over);
        scope.spawn(|| {
            poll(20 * DEADLINE, &mut || {
                expected.lock().unwrap().check().unwrap();
                is_over.load(Relaxed)
            })
        });
        for at in 0..sites.len() {
            // Gossip may notice the restart of this agent.
            let others =
                |all: &[Ipv4Addr]| all.iter().copied().filter(|it| *it != sites[at].address).collect();
            // The second datacenter cannot ask the first one while its only server restarts.
            let asked = if at == 0 { vec![sites[2].address] } else { others(&all.asked) };
            expect(&Expected { asked, returned: others(&all.returned) });
            sites[at].upgrade();
            expect(&all);
        }
        let [oak, far, ash] = &sites;

        fir.upgrade();
        let removal = oak.run_until(&["remove", "gone"], "");
        drop(gone);
        let has_new_key = |site: &&Site| site.keys().len() == 1 && site.keys() != first_keys;
        wait_for(
            "new keys",
            || [oak, far, ash, &fir].iter().all(has_new_key).then_some(()),
            || removal.clone(),
        );

        // A host with the released program can still join.
        let late = Site::join("late", &released, &[&oak.invite(&[])]);
        let removal = oak.run_until(&["remove", "late"], "");
        assert!(removal.contains("The gossip key has changed."), "{removal}");
        drop(late);

        let (upstream, _proxies) = start_mesh(oak, ash, &fir);
        let watch = Process::start(&mut ash.command(&["watch", "-type=services", "cat; echo"]));
        let mut rotation = Process::start(&mut oak.command(&["rotate", "-yes"]));
        poll(8 * DEADLINE, &mut || {
            assert_eq!(exchange(upstream, b"data").unwrap(), "db", "{}", rotation.log());
            rotation.has_ended()
        });
        rotation.finish(DEADLINE).success();
        assert_eq!(exchange(upstream, b"data").unwrap(), "db");
        ash.folder.write("billing.hcl", r#"service { name = "billing" }"#);
        ash.run_until(&["reload"], "");
        watch.wait_for_log("billing");
        for site in [oak, far, ash, &fir] {
            site.run_until(&["status"], "");
        }
        assert!(
            run(&mut far.command(&["acl", "token", "list", "-token", &first_admin])).stderr.contains("403")
        );
    });
}

/// Connects the service `app` on one host with `db` on another one. Returns the address of that upstream.
fn start_mesh(server: &Site, app: &Site, db: &Site) -> (SocketAddr, [Process; 2]) {
    let admin = format!("-token={}", server.read("keys/admin.token"));
    server.run_until(&["intention", "create", &admin, "app", "db"], "");
    let port = start_service(db.address, "db");
    let inbound = format!("-service-addr={0}:{port} -listen={0}:21000 -register", db.address);
    let outbound = format!("-upstream=db:{}:9191", app.address);
    let proxies = [(db, "db", inbound), (app, "app", outbound)].map(|(site, service, flags)| {
        let [own, proxy] = ["", "-proxy"].map(|ending| format!("-service-identity={service}{ending}"));
        let token = server.run_until(&["acl", "token", "create", &admin, "-format=json", &own, &proxy], "");
        let token = serde_json::from_str::<Value>(&token).unwrap()["SecretID"].as_str().unwrap().to_string();
        Process::start(
            site.command(&["connect", "proxy", "-service", service, "-token", &token]).args(flags.split(' ')),
        )
    });
    let upstream = SocketAddr::from((app.address, 9191));
    wait_for(
        "the upstream",
        || exchange(upstream, b"data").ok(),
        || proxies.iter().map(Process::log).collect(),
    );
    (upstream, proxies)
}

/// Production, the drill and the client agent all run the released program, until the client agent is moved back.
#[test]
fn host_that_a_released_drill_has_stranded_returns_to_released_servers() {
    let Some(released) = released_program() else { return };
    let mut oak = Site::join("oak", &released, &[]);
    let mut ash = Site::join("ash", &released, &[&oak.invite(&[])]);
    let admin = format!("-token={}", oak.read("keys/admin.token"));
    let spare = Folder::new();
    let snapshot = spare.join("a.snap").display().to_string();
    oak.run_until(&["snapshot", "save", &snapshot], "Saved");
    let refused = run(piped(lictor_path())
        .args(["init", "-node=elm", "-restore", &snapshot, "-dir"])
        .arg(spare.join("elm")));
    assert!(refused.stderr.contains("still runs"), "{}", refused.text());

    oak.agent = None;
    let drill = Site::join("oak", &released, &["-restore", &snapshot]);
    let is_stranded = || ash.folder.join("data/removed-servers.json").exists().then_some(());
    ash.run_until(&["join", &drill.address.to_string()], "Successfully");
    wait_for("the removal", is_stranded, || ash.agent.as_ref().unwrap().log());
    drop(drill);
    oak.start();

    ash.program = lictor_path().into();
    ash.run_until(&["rejoin", &oak.address.to_string()], "Start the agent again");
    ash.start();
    ash.run_until(&["kv", "put", &admin, "colour", "blue"], "Success");
    oak.run_until(&["kv", "get", "colour"], "blue");
}
