//! The programs and the Debian packages that the hosts find in `/packages`.

use std::{fs, path::Path, process::Command, sync::Once};

use crate::support::{
    ARCHITECTURE, Folder, first_released_program, lictor_path, release_file, release_name, released_program,
    repository, run, second_released_program,
};

const FOLDER: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/hosts");
const RELEASED_COMMIT: &str = "4276c13d";
const SECOND_COMMIT: &str = "818bc475";
const PREVIOUS_COMMIT: &str = "56f880c4";

/// Returns the folder with `lictor` and `lictor.deb`. The package also has the name that the manual uses.
pub fn folder() -> &'static Path {
    static BUILT: Once = Once::new();
    let folder = Path::new(FOLDER);
    BUILT.call_once(|| {
        fs::create_dir_all(folder).unwrap();
        if let Some((program, package)) = release_file("").zip(release_file(".deb")) {
            run(Command::new("install").arg(program).arg(folder.join("lictor"))).success();
            fs::copy(package, folder.join("lictor.deb")).unwrap();
        } else {
            build(repository(), Path::new(lictor_path()), "lictor");
        }
        let name = release_name(ARCHITECTURE, ".deb");
        run(Command::new("ln").args(["-f", "lictor.deb", &name]).current_dir(folder)).success();
    });
    folder
}

/// Adds `released` and `released.deb`, with the scripts of that commit. Returns `false` if its program is missing.
pub fn add_released() -> bool {
    static IS_BUILT: Once = Once::new();
    let Some(program) = first_released_program() else { return false };
    IS_BUILT.call_once(|| build_commit(RELEASED_COMMIT, &program, "released"));
    true
}

/// Adds 0.2.0 as `second.deb`, for one test. Returns `false` if its program is missing.
pub fn add_second() -> bool {
    second_released_program().inspect(|program| build_commit(SECOND_COMMIT, program, "second")).is_some()
}

/// Adds 0.3.0 as `previous.deb`. Returns `false` if its program is missing.
pub fn add_previous() -> bool {
    static IS_BUILT: Once = Once::new();
    let Some(program) = released_program() else { return false };
    IS_BUILT.call_once(|| build_commit(PREVIOUS_COMMIT, &program, "previous"));
    true
}

fn build_commit(commit: &str, program: &Path, name: &str) {
    let source = Folder::new();
    let script = r#"git archive "$1" packaging examples docs '*.md' Cargo.toml LICENSE-MIT | tar -x -C "$2""#;
    run(Command::new("sh").args(["-ec", script, "sh", commit]).arg(&source).current_dir(repository()))
        .success();
    fs::copy(source.join("examples/systemd/lictor.service"), folder().join(format!("{name}.service")))
        .unwrap();
    build(&source, program, name);
}

/// The package is not compressed, because that would take most of the time.
fn build(source: &Path, program: &Path, name: &str) {
    let copy = Path::new(FOLDER).join(name);
    run(Command::new("strip").arg(program).arg("-o").arg(&copy)).success();
    run(Command::new(source.join("packaging/deb")).args([&copy, &copy.with_extension("deb")]).arg("-Znone"))
        .success();
}
