//! Tests of the static program, the Debian package and the container image. All are made from the same program, which is
//! linked from the compiled crates of the other tests.
#![cfg(target_os = "linux")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

use hickory_proto::rr::RecordType;

use crate::support::{self, Agent, fresh_address, fresh_folder, wait_for};

/// Directory for the results of this test.
const FOLDER: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/install");

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}

/// Returns whether a command succeeds. Otherwise prints that a test is skipped.
fn is_possible(command: &mut Command) -> bool {
    let succeeds = command.output().is_ok_and(|output| output.status.success());
    if !succeeds {
        println!("skipped: this does not work here: {command:?}");
    }
    succeeds
}

/// Returns the static program, built as in `docs/install.md`, but without optimizations.
fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let path = Path::new(FOLDER).join("lictor");
        fs::create_dir_all(FOLDER).unwrap();
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["rustc", "--quiet", "--bin=lictor", "--", "-Ctarget-feature=+crt-static"]);
        // Variables about this crate would cause a new build of some dependencies.
        let names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
        let about_crate =
            names.filter(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"));
        about_crate.for_each(|name| {
            cargo.env_remove(name);
        });
        // Without this, the program would replace the one that the other tests start.
        run(cargo.arg(format!("--emit=link={}", path.display())).current_dir(env!("CARGO_MANIFEST_DIR")));
        path
    })
}

/// Returns the Debian package. It is not compressed, because that would take most of the time.
fn package() -> &'static Path {
    static PACKAGE: OnceLock<PathBuf> = OnceLock::new();
    PACKAGE.get_or_init(|| {
        let path = Path::new(FOLDER).join("lictor.deb");
        run(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/deb"))
            .args([program(), &path])
            .arg("-Znone"));
        path
    })
}

/// A process that is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _already_gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// The agent runs in a root directory with only the program and the devices. It finds the first agent by a name in DNS, and
/// checks it by a name in `/etc/hosts`.
#[test]
fn static_program_needs_no_other_files() {
    let root = fresh_folder();
    fs::create_dir(root.join("etc")).unwrap();
    fs::create_dir(root.join("dev")).unwrap();
    fs::copy(program(), root.join("lictor")).unwrap();
    let script = "mount --rbind /dev \"$1/dev\" && exec chroot \"$@\"";
    let lictor = || {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", script, "sh"]).arg(&root).arg("/lictor");
        command
    };
    if !is_possible(lictor().arg("version")) {
        return;
    }
    let first = Agent::start(&["-dev", "-dns-port=53"]);
    let (address, name) = (fresh_address(), "seed.example");
    fs::write(root.join("etc/resolv.conf"), format!("nameserver {}\n", first.address)).unwrap();
    fs::write(root.join("etc/hosts"), format!("{} {name}\n", first.address)).unwrap();
    let check = format!(
        "check {{ id = \"seed\", name = \"seed\", interval = \"1s\", http = \"http://{name}:8500/v1/status/leader\" }}"
    );
    fs::write(root.join("etc/check.hcl"), check).unwrap();
    let log = fs::File::create(root.join("log")).unwrap();
    let mut command = lictor();
    command.args(["agent", "-data-dir=/data", "-node=second", "-config-file=/etc/check.hcl"]);
    command.args([format!("-bind={address}"), format!("-client={address}")]);
    command.arg("-retry-join=test-1.node.consul").stdout(log.try_clone().unwrap()).stderr(log);
    let second = Process(command.spawn().unwrap());
    let is_passing = || {
        let checks = first.get("/v1/health/node/second");
        let mut checks = checks.as_array()?.iter();
        checks.any(|check| check["CheckID"] == "seed" && check["Status"] == "passing").then_some(())
    };
    wait_for("the check of the second agent", is_passing, || {
        fs::read_to_string(root.join("log")).unwrap_or_default()
    });
    drop(second);
    fs::remove_dir_all(root).unwrap();
}

/// These functions of the C library load other libraries at run time, which may not match the program.
#[test]
fn static_program_contains_no_lookups_of_the_c_library() {
    if !is_possible(Command::new("nm").arg("--version")) {
        return;
    }
    let symbols = run(Command::new("nm").arg(program()));
    assert!(symbols.contains(" T main\n"));
    for function in ["getaddrinfo", "gethostbyname", "getpwnam_r", "getpwuid_r", "getgrnam_r"] {
        assert!(!symbols.lines().any(|line| line.ends_with(&format!(" {function}"))), "{function}");
    }
}

/// The package is installed, purged and installed again in a mount namespace, in which the changed directories are overlays.
#[test]
fn installed_package_answers_queries() {
    let overlays = "set -e\nmount -t tmpfs none /run\nfor folder in etc usr var; do\n\
         mkdir -p /run/$folder/upper /run/$folder/work\n\
         mount -t overlay none -o lowerdir=/$folder,upperdir=/run/$folder/upper,workdir=/run/$folder/work /$folder\ndone\n";
    let script = format!(
        "{overlays}install() {{ dpkg --force-unsafe-io --no-triggers -i \"$1\"; }}\n\
         install \"$1\"\ndpkg --no-triggers --purge lictor\n! [ -e /etc/lictor.d ]\ninstall \"$1\"\n\
         lictor validate /etc/lictor.d\nman -l /usr/share/man/man1/lictor-agent.1.gz >/dev/null || [ $? = 127 ]\n\
         sed -i \"s/127.0.0.1/$2/\" /etc/lictor.d/lictor.hcl\n\
         ! command -v systemd-analyze || systemd-analyze verify /usr/lib/systemd/system/lictor.*\n\
         command install -d -o lictor -m 700 /var/lib/lictor\nshift 2\n\
         exec setpriv --reuid=lictor --regid=lictor --clear-groups --inh-caps=+net_bind_service \
         --ambient-caps=+net_bind_service lictor \"$@\" -config-dir=/etc/lictor.d\n"
    );
    let test = format!("{overlays}command -v dpkg-deb systemd-sysusers setpriv");
    if !is_possible(Command::new("unshare").args(["-m", "sh", "-c", &test])) {
        return;
    }
    let address = fresh_address();
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", &script, "sh"]).arg(package()).arg(address.to_string());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let web = "service {\n  name = \"web\"\n  port = 80\n}\n";
    let agent = Agent::launch(command, address, &[], &[("web.hcl", web)]);
    agent.wait_for_log("agent running!");
    let answers = || {
        let response = support::try_ask((address, 53).into(), "web.service.consul.", RecordType::SRV).ok()?;
        (response.answers.len() == 1).then_some(())
    };
    wait_for("a response on port 53", answers, || agent.log());
    assert!(!agent.log().contains("lictor.service:"), "systemd-analyze found an error: {}", agent.log());
}

#[test]
fn package_is_reproducible() {
    if !is_possible(Command::new("dpkg-deb").arg("--version")) {
        return;
    }
    let again = Path::new(FOLDER).join("again.deb");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/deb");
    run(Command::new(script).args([program(), &again]).arg("-Znone"));
    assert!(fs::read(package()).unwrap() == fs::read(again).unwrap());
}

/// The image is built without network. `buildah` can run it without special rights.
#[test]
fn container_image_contains_a_working_agent() {
    let storage = fresh_folder();
    let buildah = |arguments: &[&str]| {
        let mut command = Command::new("buildah");
        command.arg("--root").arg(storage.join("root")).arg("--runroot").arg(storage.join("run"));
        command.args(["--storage-driver=vfs"]).args(arguments);
        command
    };
    if !is_possible(&mut buildah(&["images"])) {
        return;
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Containerfile");
    program();
    run(&mut buildah(&["build", "--isolation=chroot", "--tag=lictor", "--file", file, FOLDER]));
    let container = run(&mut buildah(&["from", "lictor"]));
    let text =
        run(&mut buildah(&["run", "--isolation=chroot", container.trim(), "--", "/lictor", "version"]));
    assert!(text.starts_with("lictor v"), "{text}");
    fs::remove_dir_all(storage).unwrap();
}
