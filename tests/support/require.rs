//! Skips tests for which this machine lacks a program or a privilege. With `CI=true`, these tests fail.

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    io::{self, Write},
    net::UdpSocket,
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
};

use super::{piped, run, skipped};

/// The requirement of a test that mounts file systems in a namespace of its own.
pub const MOUNTS: &str = "unshare --mount true";

/// Returns from the test unless all requirements are met. See [`has`].
#[macro_export]
macro_rules! require {
    ($($requirement:expr),+) => {
        if !($($crate::has($requirement))&&+) {
            return;
        }
    };
}

/// Returns whether a requirement is met, and otherwise calls [`skip`]. A requirement is one of these:
/// - a program in `PATH`: `dig`
/// - a file: `/etc/bind/rndc.key`
/// - a shell command that must succeed: `unshare --mount true`
pub fn has(requirement: &str) -> bool {
    let (is_met, problem) = if requirement.contains(' ') {
        (run(piped("sh").args(["-c", requirement])).is_success(), "fails here")
    } else if requirement.contains('/') {
        (Path::new(requirement).exists(), "does not exist; see .ci/install")
    } else {
        let folders = env::var_os("PATH").unwrap_or_default();
        let is_found = env::split_paths(&folders).any(|folder| folder.join(requirement).exists());
        (is_found, "is not installed; see .ci/install")
    };
    if !is_met {
        skip(&format!("`{requirement}` {problem}"));
    }
    is_met
}

/// Returns whether the loopback interface has an IPv6 address, and otherwise calls [`skip`].
pub fn has_ipv6() -> bool {
    UdpSocket::bind("[::1]:0").inspect_err(|_| skip("this machine has no IPv6")).is_ok()
}

/// Reports that the calling test, or a part of it, cannot run here. With `CI=true`, the test fails.
pub fn skip(why: &str) {
    static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    assert!(
        !env::var("CI").is_ok_and(|value| value == "true"),
        "with CI=true, no test is skipped, but {why}"
    );
    let name = thread::current().name().unwrap_or("a test").to_string();
    let line = format!("SKIPPED {name}: {why}\n");
    if REPORTED.lock().unwrap().insert(line.clone()) {
        // The output of `eprintln!` would be shown only if the test failed.
        let _closed = io::stderr().write_all(line.as_bytes());
        let mut list = File::options().create(true).append(true).open(skipped::file()).unwrap();
        let program = env::current_exe().unwrap();
        list.write_all(format!("{} {name}\n", program.display()).as_bytes()).unwrap();
    }
}

pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Returns the path of a file that `.ci/install` creates in `target`, and calls [`skip`] if it is missing.
/// `LICTOR_INSTALLED` can name another directory, so that several clones share one installation.
pub fn installed(file: &str) -> Option<PathBuf> {
    existing(installation().join(file), "install")
}

fn installation() -> PathBuf {
    repository().join(env::var("LICTOR_INSTALLED").unwrap_or("target".into()))
}

fn existing(path: PathBuf, script: &str) -> Option<PathBuf> {
    if !path.exists() {
        skip(&format!("{} does not exist; see .ci/{script}", path.display()));
    }
    path.exists().then_some(path)
}

/// Returns the program of the released commit, which `.ci/build-release` builds. Calls [`skip`] if it is missing.
pub fn released_program() -> Option<PathBuf> {
    let path = match env::var("LICTOR_PREVIOUS") {
        Ok(path) => repository().join(path),
        Err(_) => installation().join("previous/lictor"),
    };
    existing(path, "build-release")
}

/// Returns the folder of `packaging/release` that `LICTOR_FILES` names. The tests of the installation then use its files
/// instead of making their own.
pub fn release_folder() -> Option<PathBuf> {
    env::var_os("LICTOR_FILES").map(|folder| repository().join(folder))
}

/// Debian's name for the processor of this machine.
pub const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Returns the name that a file has in a release. `suffix` is empty for the program.
pub fn release_name(architecture: &str, suffix: &str) -> String {
    format!("lictor_{}_{architecture}{suffix}", env!("CARGO_PKG_VERSION"))
}

/// Returns the file for this machine in [`release_folder`].
pub fn release_file(suffix: &str) -> Option<PathBuf> {
    Some(release_folder()?.join(release_name(ARCHITECTURE, suffix)))
}
