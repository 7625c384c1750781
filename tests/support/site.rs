//! Real agents as `lictor init` sets them up.

use std::{fs, net::Ipv4Addr, path::PathBuf, process::Command};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use super::{Finished, Folder, Process, ask_tcp, fresh_address, lictor_path, piped, run, wait_for};

/// A host with its own loopback address, and one directory for all files of lictor.
pub struct Site {
    pub name: &'static str,
    pub address: Ipv4Addr,
    pub agent: Option<Process>,
    pub folder: Folder,
    /// Environment variables of the agent and of the commands.
    pub environment: Vec<(&'static str, PathBuf)>,
}

impl Site {
    /// Runs `lictor init` with these arguments, and starts the agent.
    pub fn start(name: &'static str, arguments: &[&str]) -> Site {
        Site::start_with(name, arguments, &[])
    }

    /// Like [`start`](Self::start), with further files in its configuration directory.
    pub fn start_with(name: &'static str, arguments: &[&str], files: &[(&str, &str)]) -> Site {
        let mut site = Site {
            name,
            address: fresh_address(),
            agent: None,
            folder: Folder::new(),
            environment: Vec::new(),
        };
        let mut init = site.command(&["init", &format!("-node={name}")]);
        init.args([format!("-bind={}", site.address), format!("-client={}", site.address)]);
        init.arg(format!("-dir={}", site.folder.display())).args(arguments);
        run(&mut init).success();

        files.iter().for_each(|(name, text)| site.folder.write(name, text));
        site.restart();

        // A repeated `init` waits until the agent is healthy.
        let printed = run(&mut init).success();
        assert!(printed.contains("is a healthy member"), "{printed}\n{}", site.log());
        site
    }

    /// Kills the agent if it runs, and starts it.
    pub fn restart(&mut self) {
        self.agent = None;
        let config_dir = format!("-config-dir={}", self.folder.display());
        let agent = Process::start(&mut self.command(&["agent", &config_dir]));
        agent.wait_for_log("agent running!");
        self.agent = Some(agent);
    }

    /// Returns a command as root runs it on this host.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = piped(lictor_path());
        command.args(words).env("LICTOR_DIR", &self.folder).envs(self.environment.iter().cloned());
        command.env_remove("CONSUL_HTTP_ADDR").env_remove("CONSUL_HTTP_TOKEN");
        command
    }

    pub fn log(&self) -> String {
        self.agent.as_ref().map(Process::log).unwrap_or_default()
    }

    /// Returns the flag with the token of the administrator, which only the first server has.
    pub fn admin_flag(&self) -> String {
        format!("-token={}", fs::read_to_string(self.folder.join("keys/admin.token")).unwrap().trim())
    }

    pub fn invite(&self, flags: &[&str]) -> String {
        let finished = run(self.command(&["invite", "-format=json"]).args(flags));
        let created: Value = serde_json::from_str(&finished.stdout).expect(&finished.stderr);
        created["Invitation"].as_str().unwrap().into()
    }

    /// Repeats a command until its result is as expected, and returns its output.
    pub fn run_until(&self, words: &[&str], is_expected: impl Fn(&Finished) -> bool) -> String {
        let finished = || run(&mut self.command(words));
        let state = || finished().text() + &self.log();
        wait_for(&format!("{words:?} at {}", self.name), || Some(finished()).filter(&is_expected), state)
            .stdout
    }

    /// Waits until a name has exactly the addresses of these hosts.
    pub fn wait_for_name(&self, name: &str, hosts: &[&Site]) {
        let mut expected: Vec<String> = hosts.iter().map(|host| host.address.to_string()).collect();
        expected.sort();
        let found = || {
            // A response over UDP has at most three addresses.
            let response = ask_tcp((self.address, 8600).into(), name, RecordType::A);
            let mut found: Vec<String> =
                response.answers.iter().map(|record| record.data.to_string()).collect();
            found.sort();
            found
        };
        let state = || format!("{:?}\n{}", found(), self.log());
        wait_for(
            &format!("{name} at {}", self.name),
            || Some(found()).filter(|found| *found == expected),
            state,
        );
    }
}
