//! Starts systemd-resolved. It only reads `/etc`, so it gets an overlay over that directory.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use super::{MOUNTS, has, installed, piped};

const INSTALLED: &str = "/lib/systemd/systemd-resolved";
const UNPACKED: &str = "systemd-resolved/lib/systemd/systemd-resolved";
const START: &str = r#"
mount -t tmpfs none /run
mkdir -p /run/systemd/resolve /run/upper /run/work
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
for folder in systemd dnssec-trust-anchors.d; do [ ! -d "$1/etc/$folder" ] || cp -r "$1/etc/$folder" /etc/; done
grep -q ^systemd-resolve: /etc/group || echo systemd-resolve:x:991: >>/etc/group
grep -q ^systemd-resolve: /etc/passwd || echo systemd-resolve:x:991:991::/:/bin/false >>/etc/passwd
chown systemd-resolve:systemd-resolve /run/systemd/resolve
exec "$2"
"#;

fn program() -> Option<PathBuf> {
    if Path::new(INSTALLED).exists() { Some(INSTALLED.into()) } else { installed(UNPACKED) }
}

/// Returns whether systemd-resolved can run here. See [`has`].
pub fn is_available() -> bool {
    has(MOUNTS) && program().is_some()
}

/// Returns the command for systemd-resolved with the configuration in the directory `etc` of `root`.
pub fn command(root: &Path) -> Command {
    let mut command = piped("unshare");
    command.args(["-m", "sh", "-ec", START, "sh"]).arg(root).arg(program().unwrap());
    command
}
