//! Tests of the static program, the Debian package and the container image. All are made from the same program, which is
//! linked from the compiled crates of the other tests.
#![cfg(target_os = "linux")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

use hickory_proto::rr::RecordType;

use crate::support::{
    self, Agent, DEADLINE, Folder, MOUNTS, Process, fresh_address, piped, repository, require, wait_for,
};

/// Directory for the results of this test.
const FOLDER: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/install");

#[track_caller]
fn run(command: &mut Command) -> String {
    support::run(command).success()
}

/// Returns the static program, built as in `docs/install.md`, but without optimizations.
fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let path = Path::new(FOLDER).join("lictor");
        fs::create_dir_all(FOLDER).unwrap();
        // Cargo would compile the library again, because a program does not get the features of the dev-dependencies.
        let this_program = std::env::current_exe().unwrap();
        let crates = this_program.parent().unwrap();
        let files = fs::read_dir(crates).unwrap().map(|entry| entry.unwrap());
        let is_library = |name: &str| name.starts_with("liblictor-") && name.ends_with(".rlib");
        let libraries = files.filter(|file| is_library(&file.file_name().to_string_lossy()));
        let newest = libraries.max_by_key(|file| file.metadata().unwrap().modified().unwrap()).unwrap();
        let mut rustc = piped("rustc");
        rustc.args(["src/main.rs", "--edition=2024", "-Ctarget-feature=+crt-static", "-o"]).arg(&path);
        rustc.arg(format!("--extern=lictor={}", newest.path().display()));
        rustc.arg(format!("-Ldependency={}", crates.display())).current_dir(repository());
        Process::start(&mut rustc).finish(20 * DEADLINE).success();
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

/// The agent runs in a root directory with only the program and the devices. It finds the first agent by a name in DNS, and
/// checks it by a name in `/etc/hosts`.
#[test]
fn static_program_needs_no_other_files() {
    require!(MOUNTS);
    let root = Folder::new();
    fs::create_dir(root.join("etc")).unwrap();
    fs::create_dir(root.join("dev")).unwrap();
    fs::copy(program(), root.join("lictor")).unwrap();
    let script = "mount --rbind /dev \"$1/dev\" && exec chroot \"$@\"";

    let first = Agent::start(&["-dev", "-dns-port=53"]);
    let (address, name) = (fresh_address(), "seed.example");
    fs::write(root.join("etc/resolv.conf"), format!("nameserver {}\n", first.address)).unwrap();
    fs::write(root.join("etc/hosts"), format!("{} {name}\n", first.address)).unwrap();
    let check = format!(
        "check {{ id = \"seed\", name = \"seed\", interval = \"1s\", http = \"http://{name}:8500/v1/status/leader\" }}"
    );
    fs::write(root.join("etc/check.hcl"), check).unwrap();
    let mut command = piped("unshare");
    command.args(["-m", "sh", "-c", script, "sh"]).arg(&root).arg("/lictor");
    command.args(["agent", "-data-dir=/data", "-node=second", "-config-file=/etc/check.hcl"]);
    command.args([format!("-bind={address}"), format!("-client={address}")]);
    let second = Process::start(command.arg("-retry-join=test-1.node.consul"));
    let is_passing = || {
        let checks = first.get("/v1/health/node/second");
        let mut checks = checks.as_array()?.iter();
        checks.any(|check| check["CheckID"] == "seed" && check["Status"] == "passing").then_some(())
    };
    wait_for("the check of the second agent", is_passing, || second.log());
}

/// These functions of the C library load other libraries at run time, which may not match the program.
#[test]
fn static_program_contains_no_lookups_of_the_c_library() {
    require!("nm");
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
    require!(MOUNTS, "dpkg-deb", "systemd-sysusers", "setpriv");
    let address = fresh_address();
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", &script, "sh"]).arg(package()).arg(address.to_string());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let web = "service {\n  name = \"web\"\n  port = 80\n}\n";
    let agent = Agent::launch(command, address, &[], &[("web.hcl", web)]).running();
    let answers = || {
        let response = support::try_ask((address, 53).into(), "web.service.consul.", RecordType::SRV).ok()?;
        (response.answers.len() == 1).then_some(())
    };
    wait_for("a response on port 53", answers, || agent.log());
    assert!(!agent.log().contains("lictor.service:"), "systemd-analyze found an error: {}", agent.log());
}

#[test]
fn package_is_reproducible() {
    require!("dpkg-deb");
    let again = Path::new(FOLDER).join("again.deb");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/deb");
    run(Command::new(script).args([program(), &again]).arg("-Znone"));
    assert!(fs::read(package()).unwrap() == fs::read(again).unwrap());
}

/// The image is built without network. `buildah` can run it without a container engine.
#[test]
fn container_image_contains_a_working_agent() {
    require!("buildah", MOUNTS);
    let storage = Folder::new();
    let buildah = |arguments: &[&str]| {
        let mut command = Command::new("buildah");
        command.arg("--root").arg(storage.join("root")).arg("--runroot").arg(storage.join("run"));
        command.args(["--storage-driver=vfs"]).args(arguments);
        command
    };

    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Containerfile");
    program();
    run(&mut buildah(&["build", "--isolation=chroot", "--tag=lictor", "--file", file, FOLDER]));
    let container = run(&mut buildah(&["from", "lictor"]));
    let text =
        run(&mut buildah(&["run", "--isolation=chroot", container.trim(), "--", "/lictor", "version"]));
    assert!(text.starts_with("lictor v"), "{text}");
}
