//! Plans the changes of `lictor dns install`: which files to write, and their new content. `system` carries
//! them out.
//!
//! Everything that lictor writes contains a marker. Therefore a second run changes nothing, and `undo` finds
//! all earlier changes.

pub mod containers;
mod plain_file;

pub(super) use self::plain_file::is_stub;
use self::plain_file::{edited_original, remaining_lines};
use super::{
    files::{Change, File, Files, State, is_copy},
    owner::{OWNERS, Owner},
    render::{DHCLIENT_HOOK, Forwarding, Location, RESOLVERS, Resolver, Snippet, render},
};
use lictor_agent::host::resolv_conf::{BACKUP_PATH, CONNECTION_PATH, Connection, MARKER, PATH};
use lictor_io::{net::name_servers, plain_text};

const FOLDER_MARKER: &str = "Written by `lictor dns install`, with its folder";
const UNDO: &str = "remove it with `lictor dns install -undo`.";
const BLOCK: &str = "lictor dns install";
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
    check_config(resolver, forwarding, files)?;
    if !matches!(resolver, Resolver::ResolvConf(Owner::Operator | Owner::Dhclient)) && resolver.is_direct() {
        // 0.1.0 has replaced the file or the link of any owner.
        plan.restore_name_servers()?;
    }
    plan.write_all(snippets)?;
    if resolver == Resolver::ResolvedLink {
        plan.remove_all(render(Resolver::SystemdResolved, forwarding)?)?;
    }

    // A resolver that this host does not ask serves others, so `resolv.conf` does not matter then.
    let asked = name_servers(&files.read(PATH)?.unwrap_or_default()).into_iter().next();
    let first = if resolver.is_direct() {
        Some(forwarding.server)
    } else {
        asked.filter(|first| first.ip().is_loopback())
    };
    if let Some(first) = first {
        plan.write_own(CONNECTION_PATH, "#", &Connection { agent: forwarding.server, first }.text(), MODE)?;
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
    plan.remove_lease_server()?;
    let forwarders = RESOLVERS.into_iter().filter(|resolver| !resolver.is_direct());
    for resolver in forwarders.chain([Resolver::ResolvedLink]).chain(OWNERS.map(Resolver::ResolvConf)) {
        let before = plan.effective_changes().len();
        plan.remove_all(render(resolver, &placeholder)?)?;
        if plan.effective_changes().len() > before {
            resolvers.push(resolver);
        }
    }
    plan.remove_own(CONNECTION_PATH)?;
    Ok((plan.effective_changes(), resolvers))
}

/// Checks that the resolver reads our files, and that no other setting prevents the forwarding.
fn check_config(resolver: Resolver, forwarding: &Forwarding, files: &dyn Files) -> Result<(), String> {
    match resolver {
        Resolver::ResolvConf(Owner::Unknown) => check_unknown_link(forwarding, files),
        Resolver::SystemdResolved | Resolver::ResolvConf(Owner::Resolved) => check_other_servers(files),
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
        Resolver::Bind | Resolver::NetworkManager | Resolver::ResolvedLink | Resolver::ResolvConf(_) => {
            Ok(())
        }
    }
}

/// Checks that an operator has made the owner of a link put lictor first.
fn check_unknown_link(forwarding: &Forwarding, files: &dyn Files) -> Result<(), String> {
    let current = files.state(PATH)?;
    let path = if is_copy(&current) { BACKUP_PATH } else { PATH };
    let State::Link(target) = files.state(path)? else { return Ok(()) };
    let advice = match name_servers(&files.read(path)?.unwrap_or_default()).first() {
        Some(first) if *first == forwarding.server => return Ok(()),
        Some(first) if is_stub(first) => "Use -resolver=systemd-resolved".into(),
        _ => format!(
            "Make the program that writes it put `nameserver {}` first, and run this command again",
            forwarding.server.ip()
        ),
    };
    Err(format!(
        "{path}: found a link to {}; expected a file, or the link of resolvconf, NetworkManager or systemd-resolved without its stub. A copy would miss new name servers. {advice}",
        target.display()
    ))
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

    fn write_all(&mut self, snippets: Vec<Snippet>) -> Result<(), String> {
        snippets.into_iter().try_for_each(|Snippet { location, text }| match location {
            Location::Own(path, comment) => self.write_own(path, comment, &text, MODE),
            Location::Private(path) => self.write_own(path, "#", &text, 0o600),
            Location::FirstServer(path) => self.write_first_server(path, &text),
            Location::Options(paths) => self.write_options(paths, &text),
            Location::End(paths) => self.write_end(paths, &text),
            Location::NameServers => self.write_name_servers(&text),
        })
    }

    fn remove_all(&mut self, snippets: Vec<Snippet>) -> Result<(), String> {
        snippets.into_iter().try_for_each(|snippet| match snippet.location {
            Location::Own(path, _) | Location::Private(path) => self.remove_own(path),
            Location::FirstServer(path) => self.remove_first_server(path),
            Location::Options(paths) => self.remove_block(paths, "options"),
            Location::End(paths) => self.remove_block(paths, "zones"),
            Location::NameServers => self.restore_name_servers(),
        })
    }

    fn write_own(&mut self, path: &str, comment: &str, text: &str, mode: u32) -> Result<(), String> {
        let folder = path.rsplit_once('/').map_or("/", |(folder, _)| folder);
        let is_new = self.state(folder)? == State::Missing;
        let (mut file, with_folder) = match self.state(path)? {
            State::Missing => (File::from_bytes(Vec::new(), mode, None), is_new),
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

    /// Adds a name server before the others of a file, and leaves the rest as it is.
    fn write_first_server(&mut self, path: &str, text: &str) -> Result<(), String> {
        let mut file = match self.state(path)? {
            State::File(file) => file,
            State::Missing => File::from_bytes(Vec::new(), MODE, None),
            _ => return Err(format!("{path}: found a link or a directory; expected a file or nothing")),
        };
        let rest = without_first_server(&file.text);
        // A last line without its end stays the last one.
        let lines = rest.split_inclusive('\n');
        let at: usize = lines
            .take_while(|line| line.ends_with('\n') && name_servers(line).is_empty())
            .map(str::len)
            .sum();
        file.text = format!("{}# {MARKER}; {UNDO}\n{text}{}", &rest[..at], &rest[at..]);
        self.set(path, State::File(file))
    }

    fn remove_first_server(&mut self, path: &str) -> Result<(), String> {
        let state = self.state(path)?;
        let is_whole = path == PATH && is_copy(&state);
        let State::File(mut file) = state else { return Ok(()) };
        if is_whole || !file.text.contains(MARKER) {
            return Ok(());
        }
        file.text = without_first_server(&file.text);
        self.set(path, if file.text.is_empty() { State::Missing } else { State::File(file) })
    }

    fn write_name_servers(&mut self, text: &str) -> Result<(), String> {
        let state = self.state(PATH)?;
        let current = self.read_copy(PATH)?;
        let current = current
            .ok_or_else(|| format!("{PATH}: found none; expected one with the name servers in use"))?;
        let (original, mut file) = match state.clone() {
            State::File(file) if is_copy(&state) => {
                let original = self.save_edits()?.or(self.read_copy(BACKUP_PATH)?);
                (original.ok_or_else(missing_backup)?, file)
            }
            _ if self.lease_with_lictor()?.is_some() => return Ok(()),
            _ => {
                self.set(BACKUP_PATH, state)?;
                (current, File::from_bytes(Vec::new(), MODE, None))
            }
        };
        let rest = remaining_lines(&original.text, text, self.files.read(RESOLVED_SERVERS)?.as_deref());
        file.text = format!("# {MARKER}; {UNDO}\n{text}{rest}");
        file.is_latin1 = original.is_latin1;
        self.set(PATH, State::File(file))
    }

    /// Returns a new file with the text of an existing one. Bytes that are not UTF-8 are preserved.
    fn read_copy(&self, path: &str) -> Result<Option<File>, String> {
        Ok(self
            .files
            .read_bytes(path)?
            .map(|bytes| File::from_bytes(plain_text::normalize(&bytes), MODE, None)))
    }

    /// Copies the operator's edits of our file into the saved original, and returns that if it has changed.
    fn save_edits(&mut self) -> Result<Option<File>, String> {
        let current = Some(self.state(PATH)?).filter(is_copy);
        let (Some(State::File(current)), State::File(mut original)) = (current, self.state(BACKUP_PATH)?)
        else {
            return Ok(None);
        };
        // 0.1.0 has not stored the connection.
        let connection = Connection::parse(&self.files.read(CONNECTION_PATH)?.unwrap_or_default());
        let server =
            connection.map(|connection| connection.first).or(name_servers(&current.text).first().copied());
        let saved = self.files.read(BACKUP_PATH)?.unwrap_or_default();
        let Some(server) = server else { return Ok(None) };
        let edit = |text: &str| edited_original(text, &saved, &format!("nameserver {}", server.ip()));
        // Bytes that are not UTF-8 are not compared, because 0.4.0 has replaced them in our file.
        if edit(&String::from_utf8_lossy(&current.bytes())).is_none() {
            return Ok(None);
        }
        let Some(text) = edit(&current.text) else { return Ok(None) };
        original.text = text;
        original.is_latin1 = current.is_latin1;
        self.set(BACKUP_PATH, State::File(original.clone()))?;
        Ok(Some(original))
    }

    /// Restores the original file. If another program has replaced ours, the original is outdated, and only removed.
    fn restore_name_servers(&mut self) -> Result<(), String> {
        self.save_edits()?;
        match self.state(BACKUP_PATH)? {
            _ if !is_copy(&self.state(PATH)?) => {}
            State::Missing => return Err(missing_backup()),
            original => self.set(PATH, original)?,
        }
        self.set(BACKUP_PATH, State::Missing)
    }

    /// Returns `resolv.conf` and the line of lictor in it, if that lacks our comment. dhclient has then written it with
    /// our hook, or an operator has deleted the comment.
    fn lease_with_lictor(&self) -> Result<Option<(File, String)>, String> {
        let connection = Connection::parse(&self.files.read(CONNECTION_PATH)?.unwrap_or_default());
        let state = self.files.state(PATH)?;
        let original = self.files.read(BACKUP_PATH)?.map(|text| name_servers(&text));
        let was_added = original.zip(connection).is_some_and(|(servers, own)| !servers.contains(&own.first));
        let is_ours = !is_copy(&state) && (was_added || self.files.state(DHCLIENT_HOOK)? != State::Missing);
        let (Some(connection), State::File(file), true) = (connection, state, is_ours) else {
            return Ok(None);
        };
        let is_first = name_servers(&file.text).first() == Some(&connection.first);
        Ok(is_first.then(|| (file, format!("nameserver {}\n", connection.first.ip()))))
    }

    fn remove_lease_server(&mut self) -> Result<(), String> {
        let Some((mut file, line)) = self.lease_with_lictor()? else { return Ok(()) };
        file.text = file.text.replacen(&line, "", 1);
        self.set(PATH, State::File(file))
    }
}

fn missing_backup() -> String {
    format!("{BACKUP_PATH}: found none; expected the original of {PATH}")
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

/// Returns the text without the two lines of [`Location::FirstServer`].
fn without_first_server(text: &str) -> String {
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    if let Some(at) = lines.iter().position(|line| line.contains(MARKER)) {
        let has_server = lines.get(at + 1).is_some_and(|line| !name_servers(line).is_empty());
        lines.drain(at..=at + usize::from(has_server));
    }
    lines.concat()
}

fn is_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.starts_with("//") || line.starts_with('#')
}

#[cfg(test)]
mod tests;
