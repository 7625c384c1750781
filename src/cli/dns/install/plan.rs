//! Plans the changes of `lictor dns install`: which files to write, and their new content. `system` carries
//! them out.
//!
//! Everything that lictor writes contains a marker. Therefore a second run changes nothing, and `undo` finds
//! all earlier changes.

use std::path::PathBuf;

use super::render::{Forwarding, Location, RESOLVERS, Resolver, Snippet, render};
use lictor_agent::host::resolv_conf::MARKER;
use lictor_io::net::name_servers;

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Missing,
    Folder,
    File(File),
    Link(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub text: String,
    /// Whether the file is not UTF-8. Each character of `text` is one of its bytes then, so that all are preserved.
    pub is_latin1: bool,
    pub mode: u32,
    /// IDs of the user and the group. `None` means those of this process.
    pub owner: Option<(u32, u32)>,
}

impl File {
    pub fn from_bytes(bytes: Vec<u8>, mode: u32, owner: Option<(u32, u32)>) -> File {
        let (text, is_latin1) = match String::from_utf8(bytes) {
            Ok(text) => (text, false),
            Err(error) => (error.as_bytes().iter().map(|byte| char::from(*byte)).collect(), true),
        };
        File { text, is_latin1, mode, owner }
    }

    pub fn bytes(&self) -> Vec<u8> {
        match self.is_latin1 {
            true => self.text.chars().map(|it| u8::try_from(it).unwrap_or(b'?')).collect(),
            false => self.text.clone().into_bytes(),
        }
    }
}

/// A path with its states before and after the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub path: String,
    pub before: State,
    pub after: State,
}

/// Read access to the files of a host.
pub trait Files {
    fn state(&self, path: &str) -> Result<State, String>;
    /// Returns the content of a file and follows links. Returns `None` if the file does not exist.
    fn read(&self, path: &str) -> Result<Option<String>, String>;
    /// Returns the names in a directory, sorted. Returns none if the directory does not exist.
    fn list(&self, folder: &str) -> Result<Vec<String>, String>;
}

const FOLDER_MARKER: &str = "Written by `lictor dns install`, with its folder";
const UNDO: &str = "remove it with `lictor dns install -undo`.";
const BLOCK: &str = "lictor dns install";
/// Suffix of the backup of a replaced file.
const BACKUP_SUFFIX: &str = ".before-lictor";
/// The file in which systemd-resolved lists the servers to which it forwards.
const RESOLVED_SERVERS: &str = "/run/systemd/resolve/resolv.conf";
const MODE: u32 = 0o644;

/// Returns the changes that make a resolver forward queries to lictor. There are none if it already does.
///
/// # Errors
/// A file has unexpected content. The message says what was expected.
pub fn install(
    resolver: Resolver,
    forwarding: &Forwarding,
    files: &dyn Files,
) -> Result<Vec<Change>, String> {
    let mut plan = Plan { files, changes: Vec::new() };
    let snippets = render(resolver, forwarding)?;
    check_config(resolver, files)?;
    for Snippet { location, text } in snippets {
        match location {
            Location::Own(path, comment) => plan.write_own(path, comment, &text)?,
            Location::Options(paths) => plan.write_options(paths, &text)?,
            Location::End(paths) => plan.write_end(paths, &text)?,
            Location::NameServers(path) => plan.write_name_servers(path, &text)?,
        }
    }
    Ok(plan.effective_changes())
}

/// Returns the changes that remove everything that lictor wrote, and the affected resolvers.
///
/// # Errors
/// A file cannot be read, or it contains the start of a block of lictor without its end.
pub fn undo(files: &dyn Files) -> Result<(Vec<Change>, Vec<Resolver>), String> {
    // `undo` needs only the locations of the snippets, which do not depend on these values.
    let placeholder =
        Forwarding { domain: "consul".into(), server: ([127, 0, 0, 1], 53).into(), reverse: Vec::new() };
    let mut plan = Plan { files, changes: Vec::new() };
    let mut resolvers = Vec::new();
    for resolver in RESOLVERS {
        let before = plan.effective_changes().len();
        for snippet in render(resolver, &placeholder)? {
            match snippet.location {
                Location::Own(path, _) => plan.remove_own(path)?,
                Location::Options(paths) => plan.remove_block(paths, "options")?,
                Location::End(paths) => plan.remove_block(paths, "zones")?,
                Location::NameServers(path) => plan.restore_name_servers(path)?,
            }
        }
        if plan.effective_changes().len() > before {
            resolvers.push(resolver);
        }
    }
    Ok((plan.effective_changes(), resolvers))
}

/// Checks that the resolver reads our files, and that no other setting prevents the forwarding.
fn check_config(resolver: Resolver, files: &dyn Files) -> Result<(), String> {
    match resolver {
        Resolver::SystemdResolved => check_other_servers(files),
        Resolver::Dnsmasq => check_included(
            files,
            &["/etc/dnsmasq.conf", "/etc/default/dnsmasq"],
            "/etc/dnsmasq.d",
            "conf-dir=/etc/dnsmasq.d/,*.conf",
        ),
        Resolver::Unbound => check_included(
            files,
            &["/etc/unbound/unbound.conf"],
            "/etc/unbound/unbound.conf.d",
            "include-toplevel: \"/etc/unbound/unbound.conf.d/*.conf\"",
        ),
        Resolver::Bind | Resolver::ResolvConf => Ok(()),
    }
}

/// Checks that no other file sets DNS servers. Otherwise systemd-resolved would use those servers and lictor
/// for all names.
fn check_other_servers(files: &dyn Files) -> Result<(), String> {
    let folder = "/etc/systemd/resolved.conf.d";
    let mut paths = vec!["/etc/systemd/resolved.conf".to_string()];
    let names = files.list(folder)?.into_iter();
    let others = names.filter(|name| name.ends_with(".conf") && name != "lictor.conf");
    paths.extend(others.map(|name| format!("{folder}/{name}")));
    for path in paths {
        let text = files.read(&path)?.unwrap_or_default();
        let other =
            text.lines().find(|line| line.strip_prefix("DNS=").is_some_and(|list| !list.trim().is_empty()));
        if let Some(line) = other {
            let expected = "expected no other DNS= line, because systemd-resolved uses all these servers for all names. Set it in the configuration of the network link instead";
            return Err(format!("{path}: found {line}; {expected}"));
        }
    }
    Ok(())
}

fn check_included(files: &dyn Files, paths: &[&str], folder: &str, line: &str) -> Result<(), String> {
    for path in paths {
        let text = files.read(path)?.unwrap_or_default();
        if text.lines().any(|line| !is_comment(line) && line.contains(folder)) {
            return Ok(());
        }
    }
    Err(format!("{}: found no line that includes {folder}; add one, such as {line}", paths.join(", ")))
}

/// The planned changes, on top of the existing files.
struct Plan<'a> {
    files: &'a dyn Files,
    changes: Vec<Change>,
}

impl Plan<'_> {
    fn effective_changes(&self) -> Vec<Change> {
        self.changes.iter().filter(|change| change.before != change.after).cloned().collect()
    }

    fn state(&self, path: &str) -> Result<State, String> {
        match self.changes.iter().find(|change| change.path == path) {
            Some(change) => Ok(change.after.clone()),
            None => self.files.state(path),
        }
    }

    fn set(&mut self, path: &str, after: State) -> Result<(), String> {
        match self.changes.iter_mut().find(|change| change.path == path) {
            Some(change) => change.after = after,
            None => self.changes.push(Change { path: path.into(), before: self.files.state(path)?, after }),
        }
        Ok(())
    }

    fn write_own(&mut self, path: &str, comment: &str, text: &str) -> Result<(), String> {
        let folder = path.rsplit_once('/').map_or("/", |(folder, _)| folder);
        let is_new = self.state(folder)? == State::Missing;
        let (mut file, with_folder) = match self.state(path)? {
            State::Missing => (File::from_bytes(Vec::new(), MODE, None), is_new),
            State::File(file) if file.text.contains(MARKER) => {
                let with_folder = file.text.contains(FOLDER_MARKER);
                (file, with_folder)
            }
            _ => {
                return Err(format!("{path}: this file was not written by lictor; move it away first"));
            }
        };
        if is_new {
            self.set(folder, State::Folder)?;
        }
        let mark = if with_folder { FOLDER_MARKER } else { MARKER };
        file.text = format!("{comment} {mark}; {UNDO}\n{text}");
        self.set(path, State::File(file))
    }

    fn remove_own(&mut self, path: &str) -> Result<(), String> {
        let State::File(file) = self.state(path)? else { return Ok(()) };
        if file.text.contains(MARKER) {
            self.set(path, State::Missing)?;
        }
        match path.rsplit_once('/') {
            Some((folder, _)) if file.text.contains(FOLDER_MARKER) => self.set(folder, State::Missing),
            _ => Ok(()),
        }
    }

    /// Writes into the `options` block of BIND. BIND accepts only one such block, with only one
    /// `validate-except`.
    fn write_options(&mut self, paths: &[&str], text: &str) -> Result<(), String> {
        for path in paths {
            let State::File(mut file) = self.state(path)? else { continue };
            let rest = without_block(&file.text, "options", path)?;
            let Some(at) = after_options(&rest) else { continue };
            if rest.lines().any(|line| !is_comment(line) && line.contains("validate-except")) {
                let expected = "expected none, because BIND allows only one. Add these zones to it yourself";
                return Err(format!("{path}: found validate-except; {expected}:\n{text}"));
            }
            file.text = format!("{}{}{}", &rest[..at], block("options", "\t", text), &rest[at..]);
            return self.set(path, State::File(file));
        }
        Err(format!("{}: expected a line `options {{` in one of them, found none", paths.join(", ")))
    }

    fn write_end(&mut self, paths: &[&str], text: &str) -> Result<(), String> {
        for path in paths {
            let State::File(mut file) = self.state(path)? else { continue };
            let (rest, block) = (without_block(&file.text, "zones", path)?, block("zones", "", text));
            file.text = match rest.is_empty() || rest.ends_with('\n') {
                true => rest + &block,
                // The missing line break after our block shows that the original text had none at its end.
                // `undo` relies on this.
                false => format!("{rest}\n{}", block.trim_end()),
            };
            return self.set(path, State::File(file));
        }
        Err(format!("expected one of {}, found none of them", paths.join(", ")))
    }

    fn remove_block(&mut self, paths: &[&str], name: &str) -> Result<(), String> {
        for path in paths {
            if let State::File(mut file) = self.state(path)? {
                file.text = without_block(&file.text, name, path)?;
                self.set(path, State::File(file))?;
            }
        }
        Ok(())
    }

    fn write_name_servers(&mut self, path: &str, text: &str) -> Result<(), String> {
        let backup = format!("{path}{BACKUP_SUFFIX}");
        let current = self.files.read(path)?;
        let current = current
            .ok_or_else(|| format!("{path}: found none; expected one with the name servers in use"))?;
        let original = if current.contains(MARKER) {
            let backup_text = self.files.read(&backup)?;
            backup_text.ok_or_else(|| format!("{backup}: found none; expected the original of {path}"))?
        } else {
            self.set(&backup, self.state(path)?)?;
            current
        };
        let mut file = match self.state(path)? {
            State::File(file) if file.text.contains(MARKER) => file,
            _ => File::from_bytes(Vec::new(), MODE, None),
        };
        let rest = remaining_lines(&original, text, self.files.read(RESOLVED_SERVERS)?.as_deref());
        file.text = format!("# {MARKER}; {UNDO}\n{text}{rest}");
        self.set(path, State::File(file))
    }

    /// Restores the original file. If the file no longer contains our marker, it was replaced and stays as it
    /// is.
    fn restore_name_servers(&mut self, path: &str) -> Result<(), String> {
        let backup = format!("{path}{BACKUP_SUFFIX}");
        if !self.files.read(path)?.is_some_and(|text| text.contains(MARKER)) {
            return Ok(());
        }
        match self.state(&backup)? {
            State::Missing => Err(format!("{backup}: found none; expected the original of {path}")),
            original => {
                self.set(path, original)?;
                self.set(&backup, State::Missing)
            }
        }
    }
}

fn block(name: &str, indent: &str, text: &str) -> String {
    format!("{indent}// BEGIN {BLOCK}, {name}\n{text}{indent}// END {BLOCK}, {name}\n")
}

/// Returns the text without our block, exactly as it was before.
fn without_block(text: &str, name: &str, path: &str) -> Result<String, String> {
    let (begin, end) = (format!("// BEGIN {BLOCK}, {name}"), format!("// END {BLOCK}, {name}"));
    let (mut rest, mut inside) = (String::new(), false);
    for line in text.split_inclusive('\n') {
        if !inside && line.trim() == begin {
            inside = true;
        } else if inside && line.trim() == end {
            inside = false;
            if !line.ends_with('\n') {
                rest.pop(); // there was no end of line
            }
        } else if !inside {
            rest.push_str(line);
        }
    }
    if inside {
        return Err(format!(
            "{path}: found the line {begin:?} without {end:?} behind it; expected both or none"
        ));
    }
    Ok(rest)
}

/// Returns the position of the line after `options {`.
fn after_options(text: &str) -> Option<usize> {
    let mut at = 0;
    text.split_inclusive('\n').find_map(|line| {
        at += line.len();
        let words: String = line.split_whitespace().collect();
        (words == "options{").then_some(at)
    })
}

fn is_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.starts_with("//") || line.starts_with('#')
}

/// Returns the lines of the old `resolv.conf` that stay after our name server.
///
/// The option `rotate` is removed, because the other servers do not know the names of the catalog. systemd-resolved is
/// replaced by its servers, which are in `of_resolved`, because it would read the new file and send queries back.
fn remaining_lines(original: &str, ours: &str, of_resolved: Option<&str>) -> String {
    let mut servers = name_servers(ours);
    let is_stub = |line: &str| {
        name_servers(line).iter().any(|it| matches!(&*it.ip().to_string(), "127.0.0.53" | "127.0.0.54"))
    };
    let lines = original.lines().flat_map(|line| match of_resolved.filter(|_| is_stub(line)) {
        Some(text) => text.lines().filter(|line| !name_servers(line).is_empty()).collect(),
        None => vec![line],
    });
    let remaining = lines.filter_map(|line| {
        if let Some(server) = name_servers(line).pop() {
            let is_new = !servers.contains(&server);
            servers.push(server);
            return is_new.then(|| format!("{line}\n"));
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.first() != Some(&"options") || !words.contains(&"rotate") {
            return Some(format!("{line}\n"));
        }
        let words: Vec<&str> = words.into_iter().filter(|word| *word != "rotate").collect();
        (words.len() > 1).then(|| words.join(" ") + "\n")
    });
    remaining.collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    struct Host(BTreeMap<String, State>);

    impl Host {
        fn with(files: &[(&str, &str)]) -> Host {
            let file = |text: &str| State::File(File::from_bytes(text.into(), 0o640, Some((0, 7))));
            Host(files.iter().map(|(path, text)| (path.to_string(), file(text))).collect())
        }

        fn change(&mut self, changes: &[Change]) {
            for change in changes {
                assert_eq!(self.state(&change.path).unwrap(), change.before);
                let mut after = change.after.clone();
                if let State::File(File { owner: owner @ None, .. }) = &mut after {
                    *owner = Some((0, 0)); // the owner is the user who writes the file
                }
                self.0.insert(change.path.clone(), after);
            }
            self.0.retain(|_, state| *state != State::Missing);
        }
    }

    impl Files for Host {
        fn state(&self, path: &str) -> Result<State, String> {
            Ok(self.0.get(path).cloned().unwrap_or(State::Missing))
        }

        fn read(&self, path: &str) -> Result<Option<String>, String> {
            Ok(match self.0.get(path) {
                Some(State::File(file)) => Some(file.text.clone()),
                Some(State::Link(to)) => self.read(&to.display().to_string())?,
                _ => None,
            })
        }

        fn list(&self, folder: &str) -> Result<Vec<String>, String> {
            let names = self.0.keys().filter_map(|path| path.strip_prefix(folder)?.strip_prefix('/'));
            Ok(names.map(String::from).collect())
        }
    }

    fn forwarding() -> Forwarding {
        Forwarding {
            domain: "consul".into(),
            server: ([127, 0, 0, 1], 53).into(),
            reverse: vec!["10.in-addr.arpa".into()],
        }
    }

    /// Returns a host with all resolvers.
    fn host() -> Host {
        let mut host = Host::with(&[
            ("/etc/dnsmasq.conf", "# conf-dir=/etc/dnsmasq.d\n"),
            ("/etc/default/dnsmasq", "CONFIG_DIR=/etc/dnsmasq.d,.dpkg-dist"),
            ("/etc/unbound/unbound.conf", "include-toplevel: \"/etc/unbound/unbound.conf.d/*.conf\"\n"),
            ("/etc/bind/named.conf.options", "// options {\noptions {\n\tdirectory \"/var\";\n};\n"),
            ("/etc/bind/named.conf.local", "// no end of line"),
            ("/run/stub", "nameserver 127.0.0.53\nsearch lan\nnameserver 10.0.0.1\nnameserver 10.0.0.2\n"),
        ]);
        host.0.insert("/etc/resolv.conf".into(), State::Link("/run/stub".into()));
        host
    }

    #[test]
    fn second_install_changes_nothing_and_undo_restores_all_files() {
        for resolver in RESOLVERS {
            let mut host = host();
            let before = host.0.clone();
            let changes = install(resolver, &forwarding(), &host).unwrap();
            assert!(!changes.is_empty());
            host.change(&changes);
            assert_eq!(install(resolver, &forwarding(), &host), Ok(vec![]), "{resolver:?}");
            let other = Forwarding { domain: "lan".into(), ..forwarding() };
            host.change(&install(resolver, &other, &host).unwrap());
            assert_eq!(install(resolver, &other, &host), Ok(vec![]), "{resolver:?}");
            let (changes, of) = undo(&host).unwrap();
            assert_eq!(of, [resolver]);
            host.change(&changes);
            assert_eq!(host.0, before, "{resolver:?}");
            assert_eq!(undo(&host), Ok((vec![], vec![])));
        }
    }

    #[test]
    fn bind_can_be_configured_in_a_single_file() {
        let mut host = Host::with(&[("/etc/named.conf", "options {\n};\nzone \"x\" { };\n")]);
        let before = host.0.clone();
        host.change(&install(Resolver::Bind, &forwarding(), &host).unwrap());
        let text = host.read("/etc/named.conf").unwrap().unwrap();
        assert!(text.starts_with("options {\n\t// BEGIN lictor dns install, options\n"), "{text}");
        assert!(text.contains("zone \"x\" { };\n// BEGIN lictor dns install, zones\n"), "{text}");
        host.change(&undo(&host).unwrap().0);
        assert_eq!(host.0, before);
    }

    #[test]
    fn previous_name_servers_follow_lictor() {
        let mut host = host();
        host.change(&install(Resolver::ResolvConf, &forwarding(), &host).unwrap());
        let text = host.read("/etc/resolv.conf").unwrap().unwrap();
        let (_, text) = text.split_once('\n').unwrap();
        assert_eq!(
            text,
            "nameserver 127.0.0.1\nnameserver 127.0.0.53\nsearch lan\nnameserver 10.0.0.1\nnameserver 10.0.0.2\n"
        );
        let mut rewritten = Host(host.0.clone());
        rewritten.change(&[Change {
            path: "/etc/resolv.conf".into(),
            before: host.state("/etc/resolv.conf").unwrap(),
            after: State::File(File::from_bytes("nameserver 9.9.9.9\n".into(), 0o644, None)),
        }]);
        assert_eq!(undo(&rewritten), Ok((vec![], vec![])), "not ours any more");
    }

    #[test]
    fn lines_that_would_bypass_lictor_or_cause_a_loop_are_removed() {
        let of_resolved = Some("# servers\nnameserver 10.0.0.9\nnameserver 127.0.0.1\nsearch x\n");
        for (original, expected) in [
            (
                "options rotate\noptions\ttimeout:1 rotate ndots:2\n# rotate",
                "options timeout:1 ndots:2\n# rotate\n",
            ),
            ("nameserver\t127.0.0.1 # own\r\nnameserver 10.0.0.1\r\n", "nameserver 10.0.0.1\n"),
            ("nameserver 127.0.0.53\nsearch lan\n", "nameserver 10.0.0.9\nsearch lan\n"),
        ] {
            assert_eq!(remaining_lines(original, "nameserver 127.0.0.1\n", of_resolved), expected);
        }
    }

    #[test]
    fn unexpected_file_contents_are_reported() {
        for (resolver, path, text, fault) in [
            (
                Resolver::Unbound,
                "/etc/unbound/unbound.conf.d/lictor.conf",
                "server:\n",
                "not written by lictor",
            ),
            (
                Resolver::Unbound,
                "/etc/unbound/unbound.conf",
                "#include\n",
                "found no line that includes /etc/unb",
            ),
            (Resolver::Dnsmasq, "/etc/default/dnsmasq", "\n", "found no line that includes /etc/dnsmasq.d"),
            (
                Resolver::SystemdResolved,
                "/etc/systemd/resolved.conf",
                "[Resolve]\nDNS=9.9.9.9\n",
                "found DNS=9.9.9.9",
            ),
            (
                Resolver::SystemdResolved,
                "/etc/systemd/resolved.conf.d/a.conf",
                "DNS=9.9.9.9\n",
                "found DNS=9.9.9.9",
            ),
            (Resolver::Bind, "/etc/bind/named.conf.options", "options { };", "expected a line `options {`"),
            (
                Resolver::Bind,
                "/etc/bind/named.conf.options",
                "options {\n validate-except { \"lan\"; };\n};\n",
                "found validate-except",
            ),
            (
                Resolver::Bind,
                "/etc/bind/named.conf.local",
                "// BEGIN lictor dns install, zones\n",
                "without \"// END lictor dns install, zones\"",
            ),
        ] {
            let mut host = host();
            host.0.extend(Host::with(&[(path, text)]).0);
            let found = install(resolver, &forwarding(), &host).unwrap_err();
            assert!(found.contains(fault) && found.contains(path), "{found}");
        }
        let high = Forwarding { server: ([127, 0, 0, 1], 8600).into(), ..forwarding() };
        assert!(install(Resolver::ResolvConf, &high, &host()).unwrap_err().contains("expected port 53"));
    }
}
