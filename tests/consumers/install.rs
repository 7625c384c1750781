//! Tests of the static program, the Debian package and the container image. All are made from the same program, which is
//! linked from the compiled crates of the other tests. With `LICTOR_FILES`, they are the files of a release.
#![cfg(target_os = "linux")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

use hickory_proto::rr::RecordType;

use crate::support::{
    self, ARCHITECTURE, Agent, DEADLINE, Folder, MOUNTS, Process, fresh_address, piped, release_file,
    release_folder, release_name, repository, require, wait_for,
};

/// Directory for the results of this test.
const FOLDER: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/install");

#[track_caller]
fn run(command: &mut Command) -> String {
    support::run(command).success()
}

/// Returns the program of the release, or else [`linked_program`].
fn program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| release_file("").unwrap_or_else(|| linked_program().into()))
}

/// Returns the static program, built as by `packaging/release`, but with symbols and without optimizations.
fn linked_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let path = Path::new(FOLDER).join("lictor");
        fs::create_dir_all(FOLDER).unwrap();
        // Cargo would compile the library again, because a program does not get the features of the dev-dependencies.
        let this_program = std::env::current_exe().unwrap();
        // Each unit is in `build/PACKAGE/HASH/out`.
        let packages = entries(this_program.ancestors().nth(4).unwrap());
        let units = packages.flat_map(|package| entries(&package)).map(|unit| unit.join("out"));
        let units = Vec::from_iter(units.filter(|unit| unit.is_dir()));
        let is_library = |name: &str| name.starts_with("liblictor_cli-") && name.ends_with(".rlib");
        let files = units.iter().flat_map(|unit| entries(unit));
        let libraries = files.filter(|file| is_library(&file.file_name().unwrap().to_string_lossy()));
        let newest = libraries.max_by_key(|file| file.metadata().unwrap().modified().unwrap()).unwrap();
        let mut rustc = piped("rustc");
        rustc.args(["src/main.rs", "--edition=2024", "-Ctarget-feature=+crt-static", "-o"]).arg(&path);
        rustc.arg(format!("--extern=lictor_cli={}", newest.display()));
        rustc
            .args(units.iter().map(|unit| format!("-Ldependency={}", unit.display())))
            .current_dir(repository());
        Process::start(&mut rustc).finish(20 * DEADLINE).success();
        path
    })
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path())
}

/// Returns the folder with the files that a user gets. The package is not compressed, because that would take most of the time.
fn files() -> &'static Path {
    static FILES: OnceLock<PathBuf> = OnceLock::new();
    let pack = || {
        let folder = Path::new(FOLDER).join("files");
        let _missing = fs::remove_dir_all(&folder);
        let mut command = piped(repository().join("packaging/pack"));
        command.args([&folder, program()]).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
        Process::start(&mut command).finish(20 * DEADLINE).success();
        folder
    };
    FILES.get_or_init(|| release_folder().unwrap_or_else(pack))
}

pub fn file(suffix: &str) -> PathBuf {
    files().join(release_name(ARCHITECTURE, suffix))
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
    let (address, name) = (fresh_address(), "seed.internal");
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
    let symbols = run(Command::new("nm").arg(linked_program()));
    assert!(symbols.contains(" T main\n"));
    for function in ["getaddrinfo", "gethostbyname", "getpwnam_r", "getpwuid_r", "getgrnam_r"] {
        assert!(!symbols.lines().any(|line| line.ends_with(&format!(" {function}"))), "{function}");
    }
}

/// The package is installed, purged, installed again and upgraded in a mount namespace, in which the changed directories are overlays.
#[test]
fn installed_package_answers_queries() {
    let overlays = "set -e\nmount -t tmpfs none /run\nfor folder in etc usr var; do\n\
         mkdir -p /run/$folder/upper /run/$folder/work\n\
         mount -t overlay none -o lowerdir=/$folder,upperdir=/run/$folder/upper,workdir=/run/$folder/work /$folder\ndone\n";
    let script = format!(
        "{overlays}install() {{ dpkg --force-unsafe-io --no-triggers -i \"$1\"; }}\n\
         install \"$1\"\ndpkg --no-triggers --purge lictor\n! [ -e /etc/lictor.d ]\ninstall \"$1\"\n\
         install \"$1\" | grep insecure && exit 1\necho 'bind_addr = \"10.0.0.1\"' >/etc/lictor.d/open.hcl\n\
         install \"$1\" | grep 'tee /etc/lictor.d/insecure.hcl' >/dev/null\nrm /etc/lictor.d/open.hcl\n\
         ls /usr/share/lictor/alerts.yml /usr/share/lictor/dashboard.json >/dev/null\n\
         lictor validate /etc/lictor.d\nman -l /usr/share/man/man1/lictor-agent.1.gz >/dev/null || [ $? = 127 ]\n\
         sed -i \"s/127.0.0.1/$2/\" /etc/lictor.d/lictor.hcl\n\
         ! command -v systemd-analyze || systemd-analyze verify /usr/lib/systemd/system/lictor.*\n\
         command install -d -o lictor -m 700 /var/lib/lictor\nshift 2\n\
         exec setpriv --reuid=lictor --regid=lictor --clear-groups --inh-caps=+net_bind_service \
         --ambient-caps=+net_bind_service lictor \"$@\" -config-dir=/etc/lictor.d\n"
    );
    require!(MOUNTS, "dpkg-deb", "buildah", "systemd-sysusers", "setpriv");
    let address = fresh_address();
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", &script, "sh"]).arg(file(".deb")).arg(address.to_string());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let web = "service {\n  name = \"web\"\n  port = 80\n}\n";
    let agent = Agent::launch(command, address, &["-ui"], &[("web.hcl", web)]).running();
    let answers = || {
        let response = support::try_ask((address, 53).into(), "web.service.consul.", RecordType::SRV).ok()?;
        (response.answers.len() == 1).then_some(())
    };
    wait_for("a response on port 53", answers, || agent.log());
    assert_serves_the_page(&agent);
    assert!(!agent.log().contains("lictor.service:"), "systemd-analyze found an error: {}", agent.log());
}

#[track_caller]
fn assert_serves_the_page(agent: &Agent) {
    let (status, page) = agent.request("GET", "/ui/", "");
    assert!(status == 200 && page.contains("<script"), "{status}: {page}");
}

#[test]
fn checksums_cover_all_files() {
    require!(MOUNTS, "dpkg-deb", "buildah");
    let checked = run(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(files()));
    for suffix in ["", ".deb", ".image.tar"] {
        assert!(checked.contains(&format!("{}: OK", release_name(ARCHITECTURE, suffix))), "{checked}");
    }
    assert_eq!(fs::read_dir(files()).unwrap().count(), checked.lines().count() + 1);
}

#[test]
fn package_is_reproducible() {
    require!("dpkg-deb");
    let build = |name: &str| {
        let package = Path::new(FOLDER).join(name);
        fs::create_dir_all(FOLDER).unwrap();
        run(Command::new(repository().join("packaging/deb")).args([program(), &package]).arg("-Znone"));
        fs::read(package).unwrap()
    };
    assert!(build("first.deb") == build("second.deb"));
}

#[test]
fn package_has_the_notes_to_which_the_manual_links() {
    require!(MOUNTS, "dpkg-deb", "buildah");
    let list = run(Command::new("dpkg-deb").arg("--contents").arg(file(".deb")));
    for note in ["src/raft/README.md", "benches/README.md"] {
        assert!(list.contains(&format!("/usr/share/doc/lictor/{note}\n")), "{note}");
    }
}

/// `buildah` can run the image without a container engine.
#[test]
fn container_image_contains_a_working_agent() {
    require!(MOUNTS, "dpkg-deb", "buildah");
    let storage = Folder::new();
    let buildah = |arguments: &[&str]| {
        let mut command = Command::new("buildah");
        command.arg("--root").arg(storage.join("root")).arg("--runroot").arg(storage.join("run"));
        run(command.args(["--storage-driver=vfs"]).args(arguments))
    };

    let container =
        buildah(&["from", "--quiet", &format!("docker-archive:{}", file(".image.tar").display())]);
    let text = buildah(&["run", "--isolation=chroot", container.trim(), "--", "/lictor", "version"]);
    assert!(text.starts_with("lictor v"), "{text}");
    let image = buildah(&["inspect", "--type=image", concat!("lictor:", env!("CARGO_PKG_VERSION"))]);
    let image: serde_json::Value = serde_json::from_str(&image).unwrap();
    assert_eq!(image["Docker"]["architecture"], ARCHITECTURE);
    assert_eq!(image["Docker"]["config"]["Healthcheck"]["Test"][2], "info");
    assert_eq!(
        image["Docker"]["config"]["Cmd"],
        serde_json::json!(["agent", "-dev"]),
        "it stays on loopback"
    );
}

#[test]
fn release_rejects_an_unknown_architecture() {
    let finished = support::run(piped(repository().join("packaging/release")).arg("aarch64"));
    assert_eq!(finished.code, Some(2));
    assert_eq!(finished.stderr, "Error: unknown architecture \"aarch64\"; expected amd64 or arm64\n");
}

/// The program is the one in the package. The emulator reports each size of pages to it.
#[test]
#[ignore = "needs packaging/release and LICTOR_FILES"]
fn program_for_arm64_keeps_a_write_with_each_size_of_pages() {
    require!("qemu-aarch64", "dpkg-deb");
    let Some(folder) = release_folder() else { return support::skip("LICTOR_FILES is not set") };
    let (package, root) = (folder.join(release_name("arm64", ".deb")), Folder::new());
    assert_eq!(run(Command::new("dpkg-deb").arg("--field").arg(&package).arg("Architecture")), "arm64\n");
    run(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(&root));
    assert!(root.join("usr/share/man/man1/lictor-agent.1.gz").exists());

    for page_bytes in ["4096", "16384", "65536"] {
        let (address, data) = (fresh_address(), Folder::new());
        let start = || {
            let mut command = piped("qemu-aarch64");
            command.args(["-p", page_bytes]).arg(root.join("usr/bin/lictor"));
            Agent::launch(command, address, &["-server", "-bootstrap", "-ui", &data.data_flag()], &[])
                .running()
        };
        let mut agent = start();
        assert_eq!(agent.get("/v1/agent/self")["Stats"]["runtime"]["arch"], "arm64");
        agent.put_ok("/v1/kv/color", "blue");
        let instance = r#"{"Node": "ash", "Address": "10.0.0.7", "Service": {"Service": "web"}}"#;
        agent.put_ok("/v1/catalog/register", instance);
        agent.wait_for_answers("web.service.consul.", RecordType::A, &["A 10.0.0.7"]);
        agent.kill();

        let agent = start();
        agent.wait_for_answers("web.service.consul.", RecordType::A, &["A 10.0.0.7"]);
        assert_eq!(agent.request("GET", "/v1/kv/color?raw", ""), (200, "blue".into()));
        assert_serves_the_page(&agent);
    }
}
