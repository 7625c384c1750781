//! Changes files and reloads resolvers on this host, or only changes files below another root directory.

use std::{
    fs,
    io::{self, Write},
    os::unix::{
        fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, symlink},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use super::{
    files::{Change, File, Files, State},
    link,
    owner::Owner,
    render::{Resolver, Snippet},
};
use lictor_agent::host::resolv_conf;
use lictor_io::plain_text;

/// Timeout for programs that check or restart a resolver. systemd waits equally long for a service to start.
const LIMIT: Duration = Duration::from_secs(90);
/// Maximum size of a configuration file of a resolver. A larger one is an error.
const FILE_BYTES_MAX: u64 = 64 << 20;

pub struct Host {
    root: PathBuf,
}

/// Result of running a program.
pub enum ToolResult {
    Success,
    /// The program is not installed or cannot work here.
    NotAvailable,
    Failed(String),
}

impl Host {
    pub fn new(root: PathBuf) -> Self {
        Host { root }
    }

    /// Returns whether the root directory is `/`, so that the changes affect the running system.
    pub fn is_running_system(&self) -> bool {
        self.root == Path::new("/")
    }

    /// Chooses among the ways to configure a resolver, by what the running system supports.
    pub fn refine(&self, resolver: Resolver) -> Resolver {
        match resolver {
            _ if !self.is_running_system() => resolver,
            Resolver::SystemdResolved
                if self.can_create_link() && output(&["resolvectl", "dns"]).is_some() =>
            {
                Resolver::ResolvedLink
            }
            Resolver::ResolvConf(Owner::NetworkManager)
                if version("nmcli").is_some_and(|found| found < (1, 42)) =>
            {
                Resolver::ResolvConf(Owner::OldNetworkManager)
            }
            _ => resolver,
        }
    }

    /// Returns whether a unit could create the link `lictor`. The probes change nothing.
    pub fn can_create_link(&self) -> bool {
        // A new namespace shows only that the kernel has veth, because its creator may have more rights there.
        let empty_change =
            ["systemd-run", "--collect", "--service-type=oneshot", "ip", "link", "set", "dev", "lo"];
        self.is_running_system()
            && Path::new("/run/systemd/system").is_dir()
            && output(&["unshare", "--net", "ip", "link", "add", "type", "veth"]).is_some()
            && output(&empty_change).is_some()
    }

    /// Makes all changes. If one fails, the previous ones are reverted.
    ///
    /// # Errors
    /// Returns the change that failed.
    pub fn apply(&self, changes: &[Change]) -> Result<(), String> {
        for (index, change) in changes.iter().enumerate() {
            if let Err(error) = self.write_state(&change.path, &change.after) {
                let undone = self.revert(&changes[..index]);
                let rest = undone.err().map_or("nothing was changed".into(), |rest| format!("then {rest}"));
                return Err(format!("{}: {error}; {rest}", self.full_path(&change.path).display()));
            }
        }
        Ok(())
    }

    /// Reverts changes that were made.
    ///
    /// # Errors
    /// Returns all files that could not be restored.
    pub fn revert(&self, changes: &[Change]) -> Result<(), String> {
        let errors = changes.iter().rev().filter_map(|change| {
            let error = self.write_state(&change.path, &change.before).err()?;
            Some(format!("cannot restore {}: {error}", self.full_path(&change.path).display()))
        });
        let errors: Vec<String> = errors.collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
    }

    /// Checks the configuration with the resolver's own tool. Below another root directory it checks only our
    /// own lines, because the other files contain paths of the running system.
    pub fn check(&self, resolver: Resolver, snippets: &[Snippet]) -> ToolResult {
        let path = |path: &str| self.full_path(path).display().to_string();
        match resolver {
            Resolver::SystemdResolved
            | Resolver::ResolvedLink
            | Resolver::NetworkManager
            | Resolver::ResolvConf(_) => ToolResult::NotAvailable,
            Resolver::Dnsmasq => run(
                "dnsmasq",
                &["--test", &format!("--conf-file={}", path("/etc/dnsmasq.d/lictor.conf"))],
                "",
                LIMIT,
            ),
            Resolver::Unbound if self.is_running_system() => run("unbound-checkconf", &[], "", LIMIT),
            Resolver::Unbound => {
                run("unbound-checkconf", &[&path("/etc/unbound/unbound.conf.d/lictor.conf")], "", LIMIT)
            }
            Resolver::Bind if self.is_running_system() => run("named-checkconf", &[], "", LIMIT),
            Resolver::Bind => {
                let [options, zones] = snippets else { return ToolResult::NotAvailable };
                let text = format!("options {{\n{}}};\n{}", options.text, zones.text);
                run("named-checkconf", &["/dev/stdin"], &text, LIMIT)
            }
        }
    }

    /// Runs one of the [`reload_commands`]. Returns [`ToolResult::NotAvailable`] if its program is missing.
    pub fn reload(&self, words: &[&str]) -> ToolResult {
        if words[0] == "systemctl" && !Path::new("/run/systemd/system").is_dir() {
            return ToolResult::NotAvailable; // systemctl is installed, but systemd does not run
        }
        run(words[0], &words[1..], "", LIMIT)
    }

    fn full_path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Brings a path into a state. Replaces files in one step, so that readers see the old or the new
    /// content. Only `resolv.conf`, and a file that is a mount point, are overwritten in place.
    fn write_state(&self, path: &str, state: &State) -> io::Result<()> {
        let full_path = self.full_path(path);
        let temporary_path = temporary_path(&full_path);
        match state {
            State::Missing => match fs::symlink_metadata(&full_path) {
                Ok(found) if found.is_dir() => remove_if_empty(&full_path),
                Ok(_) => fs::remove_file(&full_path),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
            },
            State::Folder => {
                // The resolver must be able to read it, whatever the umask is.
                fs::DirBuilder::new().recursive(true).mode(0o755).create(&full_path)?;
                fs::set_permissions(&full_path, fs::Permissions::from_mode(0o755))
            }
            // The unit of dhcpcd may write only the file that it has found at its start.
            State::File(file)
                if path == resolv_conf::PATH && full_path.is_file() && !full_path.is_symlink() =>
            {
                overwrite(&full_path, file)
            }
            State::File(file) => put_file(&full_path, &temporary_path, file)
                .inspect_err(|_| drop(fs::remove_file(&temporary_path))),
            State::Link(to) => {
                let _ignored = fs::remove_file(&temporary_path);
                symlink(to, &temporary_path)?;
                fs::rename(&temporary_path, &full_path)
                    .inspect_err(|_| drop(fs::remove_file(&temporary_path)))
            }
        }
    }
}

impl Files for Host {
    fn state(&self, path: &str) -> Result<State, String> {
        let full_path = self.full_path(path);
        let failed = |error: io::Error| format!("{}: {error}", full_path.display());
        let found = match fs::symlink_metadata(&full_path) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(State::Missing),
            Err(error) => return Err(failed(error)),
        };
        if found.is_dir() {
            Ok(State::Folder)
        } else if found.is_symlink() {
            Ok(State::Link(fs::read_link(&full_path).map_err(failed)?))
        } else {
            let bytes = read(&full_path).map_err(failed)?;
            let owner = Some((found.uid(), found.gid()));
            Ok(State::File(File::from_bytes(bytes, found.permissions().mode() & 0o7777, owner)))
        }
    }

    fn read_bytes(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        match read(&self.full_path(path)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("{}: {error}", self.full_path(path).display())),
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        let failed = |error: io::Error| format!("{}: {error}", self.full_path(folder).display());
        let entries = match fs::read_dir(self.full_path(folder)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed(error)),
        };
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let mut names: Vec<String> =
            entries.map(|entry| entry.map(name)).collect::<io::Result<_>>().map_err(failed)?;
        names.sort();
        Ok(names)
    }
}

/// Returns the commands that make a resolver, or the owner of `resolv.conf`, read its configuration again. `is_installed`
/// says whether that has the lines of lictor now.
pub fn reload_commands(resolver: Resolver, is_installed: bool) -> &'static [&'static [&'static str]] {
    const RELOAD_PROFILES: &[&str] = &["nmcli", "connection", "reload"];
    const RELOAD_UNITS: &[&str] = &["systemctl", "daemon-reload"];
    match resolver {
        Resolver::SystemdResolved | Resolver::ResolvConf(Owner::Resolved) => {
            &[&["systemctl", "restart", "systemd-resolved"]]
        }
        Resolver::ResolvedLink if is_installed => {
            &[RELOAD_UNITS, &["systemctl", "reload-or-restart", link::UNIT]]
        }
        Resolver::ResolvedLink => &[&["systemctl", "stop", link::UNIT_PATTERN], RELOAD_UNITS],
        Resolver::Dnsmasq => &[&["systemctl", "restart", "dnsmasq"]],
        Resolver::Unbound => &[&["unbound-control", "reload"]],
        Resolver::Bind => &[&["rndc", "reconfig"]],
        Resolver::NetworkManager => &[&["nmcli", "general", "reload", "dns-full"]],
        Resolver::ResolvConf(Owner::NetworkManager | Owner::OldNetworkManager) if is_installed => {
            &[RELOAD_PROFILES, &["nmcli", "connection", "up", "lictor"]]
        }
        Resolver::ResolvConf(Owner::NetworkManager | Owner::OldNetworkManager) => &[RELOAD_PROFILES],
        Resolver::ResolvConf(Owner::Resolvconf | Owner::Openresolv) => &[&["resolvconf", "-u"]],
        Resolver::ResolvConf(Owner::Operator | Owner::Dhclient | Owner::Dhcpcd | Owner::Unknown) => &[],
    }
}

fn put_file(full_path: &Path, temporary_path: &Path, file: &File) -> io::Result<()> {
    let mut written =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(temporary_path)?;
    written.write_all(&file.bytes())?;
    written.set_permissions(fs::Permissions::from_mode(file.mode))?;
    if let Some((user, group)) = file.owner {
        chown(temporary_path, Some(user), Some(group))?;
    }
    written.sync_all()?;
    match fs::rename(temporary_path, full_path) {
        // In a container, a file may be a mount point, which cannot be replaced, only overwritten.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            overwrite(full_path, file)?;
            fs::remove_file(temporary_path)
        }
        renamed => renamed,
    }
}

/// Writes over the old content before it cuts off the rest, so that a full disk cannot leave the file empty.
fn overwrite(full_path: &Path, file: &File) -> io::Result<()> {
    let mut written = fs::OpenOptions::new().write(true).open(full_path)?;
    let bytes = file.bytes();
    written.write_all(&bytes)?;
    written.set_len(bytes.len() as u64)?;
    let found = written.metadata()?;
    if found.permissions().mode() & 0o7777 != file.mode {
        written.set_permissions(fs::Permissions::from_mode(file.mode))?;
    }
    if let Some((user, group)) = file.owner
        && (found.uid(), found.gid()) != (user, group)
    {
        chown(full_path, Some(user), Some(group))?;
    }
    written.sync_all()
}

/// Returns the bytes of a file. A link to `/dev/null`, with which systemd masks a file, is empty.
fn read(full_path: &Path) -> io::Result<Vec<u8>> {
    match fs::metadata(full_path)?.file_type().is_char_device() {
        true => Ok(Vec::new()),
        false => plain_text::read(full_path, FILE_BYTES_MAX),
    }
}

/// Removes a directory if it is empty.
fn remove_if_empty(folder: &Path) -> io::Result<()> {
    match fs::remove_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
}

fn temporary_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    path.with_file_name(format!(".{name}.lictor-new"))
}

/// Returns what a command prints. `None` if it is missing or fails.
pub fn output(words: &[&str]) -> Option<String> {
    capture(words[0], &words[1..], "", LIMIT).ok()
}

/// Returns the first two numbers of a program's version.
pub fn version(program: &str) -> Option<(u32, u32)> {
    let text = output(&[program, "--version"])?;
    let mut numbers =
        text.split(|letter: char| !letter.is_ascii_digit()).filter_map(|word| word.parse().ok());
    numbers.next().zip(numbers.next())
}

fn run(program: &str, arguments: &[&str], input: &str, limit: Duration) -> ToolResult {
    capture(program, arguments, input, limit).err().unwrap_or(ToolResult::Success)
}

/// Runs a program, and returns its standard output. It is killed after `limit`.
fn capture(program: &str, arguments: &[&str], input: &str, limit: Duration) -> Result<String, ToolResult> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = match command.process_group(0).spawn() {
        Ok(child) => child,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ToolResult::NotAvailable),
        Err(error) => return Err(ToolResult::Failed(format!("{program}: {error}"))),
    };
    let group = i32::try_from(child.id()).map(Pid::from_raw);
    let (done, ended) = mpsc::channel();
    let input = input.to_string();
    // The thread ends with the program.
    thread::spawn(move || {
        // Writing fails if the program does not read its input. This is not an error.
        let _ignored = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        // The receiver is gone if the timeout has expired.
        drop(done.send(child.wait_with_output()));
    });
    Err(match ended.recv_timeout(limit) {
        Ok(Ok(output)) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into());
        }
        Ok(Ok(output)) => {
            let text = [output.stdout, output.stderr].concat();
            ToolResult::Failed(format!("{program} reports: {}", String::from_utf8_lossy(&text).trim()))
        }
        Ok(Err(error)) => ToolResult::Failed(format!("{program}: {error}")),
        Err(_) => {
            // This fails only if the program has already exited.
            let _ignored = group.map(|group| killpg(group, Signal::SIGKILL));
            ToolResult::Failed(format!("{program} did not end within {} s and was killed", limit.as_secs()))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_is_killed_after_the_timeout() {
        let ToolResult::Failed(text) = run("sleep", &["1000"], "", Duration::from_millis(20)) else {
            panic!("the program was not killed")
        };
        assert_eq!(text, "sleep did not end within 0 s and was killed");
        assert!(matches!(run("cat", &[], "text", LIMIT), ToolResult::Success));
        assert!(matches!(run("lictor-no-such-program", &[], "", LIMIT), ToolResult::NotAvailable));
    }
}
