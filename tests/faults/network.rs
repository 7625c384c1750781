//! Network namespaces on a bridge, and links between them that can be cut. They exist only for the thread of one test
//! and for what it starts, so the host keeps nothing of them.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    panic,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use nix::sched::{CloneFlags, unshare};

use crate::support::skip;

/// Hosts have the numbers 0 to 252.
#[derive(Default)]
pub struct Network {
    /// Packets from the first host to the second one are dropped.
    cuts: BTreeSet<(usize, usize)>,
    disks: Vec<PathBuf>,
}

const DISK_KIB: u64 = 512 << 10;
const SETUP: &str = "
    mount --make-rprivate /
    mkdir -p /run/netns
    mount -t tmpfs none /run/netns
    ip link set lo up
    ip link add hub address 02:00:00:00:00:01 type bridge
    ip addr add 10.98.0.254/24 dev hub
    ip link set hub up
    nft add table bridge faults
    nft add chain bridge faults forward '{ type filter hook forward priority 0; }'";

impl Network {
    /// Runs a test with a network of its own. Skips it if the system does not allow that.
    pub fn isolate(test: impl FnOnce(Network) + Send) {
        let isolated = || {
            let namespaces = unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS);
            match namespaces.map_err(|error| error.to_string()).and_then(|()| try_shell(SETUP)) {
                Ok(_) => test(Network::default()),
                Err(why) => skip(&format!("network namespaces or nft are not available: {why}")),
            }
        };
        let named = thread::Builder::new().name(thread::current().name().unwrap_or_default().into());
        thread::scope(|scope| named.spawn_scoped(scope, isolated).unwrap().join())
            .unwrap_or_else(|error| panic::resume_unwind(error));
    }

    /// Creates a host. Returns the address at which the test reaches it.
    pub fn add(&self, host: usize) -> Ipv4Addr {
        let own = Ipv4Addr::new(10, 98, 0, host as u8 + 1);
        shell(&format!(
            "ip netns add host{host}
             ip link add port{host} type veth peer name eth0 netns host{host}
             ip link set port{host} master hub up
             ip -n host{host} addr add {own}/24 dev eth0
             ip -n host{host} link set eth0 up
             ip -n host{host} link set lo up"
        ));
        own
    }

    /// Gives the newest host a disk at `folder/disk`.
    pub fn add_disk(&mut self, folder: &Path) {
        let disk = folder.join("disk");
        shell(&format!("mkdir -p {disk:?}; mount -t tmpfs -o size={DISK_KIB}k none {disk:?}"));
        self.disks.push(disk);
    }

    /// Sets the address at which other hosts reach a host. It must be in 10.99.0.0/16.
    pub fn set_address(&self, host: usize, address: Ipv4Addr) {
        shell(&format!(
            "ip -n host{host} addr flush to 10.99.0.0/16; ip -n host{host} addr add {address}/16 dev eth0"
        ));
    }

    /// Returns a command that runs a program on a host. The program is killed when the calling thread ends.
    pub fn command(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/host{host}"))
            .args(["setpriv", "--pdeathsig", "KILL"])
            .arg(program);
        command
    }

    /// Leaves only this much space on the disk of a host. `None` frees it.
    pub fn limit_disk(&self, host: usize, free_kib: Option<u64>) {
        let disk = &self.disks[host];
        shell(&format!("mount -o remount,size={DISK_KIB}k {disk:?}; rm -f {disk:?}/filler"));
        let Some(free_kib) = free_kib else { return };
        shell(&format!(
            "mount -o remount,size=$(($(df -k --output=used {disk:?} | tail -1) + 4096 + {free_kib}))k {disk:?}
             head -c {} /dev/zero >{disk:?}/filler || true",
            if free_kib == 0 { "1G" } else { "4M" }
        ));
    }

    /// Unmounts the disks, so that their folders can be deleted.
    pub fn remove_disks(&mut self) {
        self.disks.drain(..).for_each(|disk| drop(shell(&format!("umount -l {disk:?}"))));
    }

    /// Drops all packets from each host in `from` to each host in `to`.
    pub fn cut(&mut self, from: &[usize], to: &[usize]) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
        self.cuts.extend(pairs.filter(|(from, to)| from != to));
        self.apply();
    }

    fn apply(&self) {
        let rule = |(from, to): &(usize, usize)| {
            format!("add rule bridge faults forward iifname port{from} oifname port{to} ether type ip drop\n")
        };
        let rules: String = self.cuts.iter().map(rule).collect();
        shell(&format!("nft -f - <<END\nflush chain bridge faults forward\n{rules}END"));
    }
}

/// Runs shell commands, which must all succeed. Returns their output.
pub fn shell(script: &str) -> String {
    try_shell(script).unwrap_or_else(|error| panic!("{script}: {error}"))
}

pub fn try_shell(script: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-ec", script]).stdin(Stdio::null()).output();
    let output = output.map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
