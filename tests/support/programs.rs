//! A datacenter from `lictor init` for other programs, and the steps that `docs/connect/programs.md` has for them.

use std::{fs, net::SocketAddr};

use serde_json::Value;

use super::{repository, request, run, site::Site};

/// A server, and the client agent that the programs use.
pub struct Datacenter {
    pub server: Site,
    pub client: Site,
}

/// A token from `lictor acl token create -for`.
pub struct Token {
    pub secret: String,
    /// The output of the command.
    pub printed: String,
}

impl Datacenter {
    pub fn start() -> Datacenter {
        Datacenter::start_with(&[])
    }

    /// Like [`start`](Self::start), with further files in the configuration directory of the client agent.
    pub fn start_with(files: &[(&str, &str)]) -> Datacenter {
        let server = Site::start("oak", &[]);
        let client = Site::start_with("ash", &[&server.invite(&[])], files);
        Datacenter { server, client }
    }

    /// Returns the address of the HTTP API of the client agent.
    pub fn http(&self) -> SocketAddr {
        (self.client.address, 8500).into()
    }

    /// Runs the command that a section of the manual has for a program. Returns its output.
    pub fn run_manual(&self, title: &str, program: &str) -> String {
        let (section, start) = (section(title), format!("$ sudo lictor acl token create -for {program}"));
        let line = section.lines().find(|line| line.starts_with(&start));
        let line = line.unwrap_or_else(|| panic!("the section {title} lacks {start}"));
        let words: Vec<&str> = line.split_whitespace().skip(3).take_while(|word| *word != "#").collect();
        run(&mut self.server.command(&words)).success()
    }

    /// Like [`run_manual`](Self::run_manual), for a program that gets a token.
    pub fn token(&self, title: &str, program: &str) -> Token {
        let printed = self.run_manual(title, program);
        let secret = printed.lines().find_map(|line| line.strip_prefix("SecretID:"));
        Token { secret: secret.expect("a secret").trim().into(), printed }
    }

    /// Returns the first code block in a language that a section of the manual has, with the address of the client agent.
    pub fn block(&self, title: &str, language: &str) -> String {
        let section = section(title);
        let block =
            section.split(&format!("```{language}\n")).nth(1).and_then(|rest| rest.split("```").next());
        let block = block.unwrap_or_else(|| panic!("the section {title} has no code in {language}"));
        block.replace("127.0.0.1", &self.client.address.to_string())
    }

    /// Sends a request with a token to the client agent.
    pub fn request(&self, secret: &str, method: &str, path: &str, body: &str) -> (u16, String) {
        let separator = if path.contains('?') { '&' } else { '?' };
        request(self.http(), method, &format!("{path}{separator}token={secret}"), body)
    }

    /// Sends a request of the administrator to the client agent. It must succeed. Returns the body of the response.
    #[track_caller]
    pub fn administer(&self, method: &str, path: &str, body: &str) -> String {
        let flag = self.server.admin_flag();
        let (status, text) = self.request(flag.trim_start_matches("-token="), method, path, body);
        assert_eq!(status, 200, "{method} {path}: {text}");
        text
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.administer("GET", path, "")).unwrap()
    }

    /// Asserts that a valid token lacks the right for each request. The parts of one are method, path and body.
    #[track_caller]
    pub fn assert_refused(&self, token: &Token, requests: &[&str]) {
        for text in requests {
            let parts: Vec<&str> = text.splitn(3, ' ').collect();
            let (status, body) = self.request(&token.secret, parts[0], parts[1], parts.get(2).unwrap_or(&""));
            assert!(status == 403 && body.contains("lacks permission"), "{text}: {status} {body}");
        }
    }
}

impl Token {
    /// Returns the first line that the command has printed for the configuration of the program.
    pub fn setting(&self) -> &str {
        let is_setting = |line: &&str| line.starts_with("  ") && line.contains(&self.secret);
        self.printed.lines().find(is_setting).expect("a line with the secret").trim()
    }

    /// Returns the [`setting`](Self::setting) as the name and the value of a variable.
    pub fn variable(&self) -> [(&str, &str); 1] {
        [self.setting().split_once('=').expect("a variable")]
    }
}

/// Returns the text below a heading of the manual.
fn section(title: &str) -> String {
    let page = fs::read_to_string(repository().join("docs/connect/programs.md")).unwrap();
    let section = page.split("\n## ").find_map(|section| section.strip_prefix(&format!("{title}\n")));
    section.unwrap_or_else(|| panic!("the manual has no section {title}")).into()
}
