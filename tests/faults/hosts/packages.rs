//! The programs and the Debian packages that the hosts find in `/packages`.

use std::{fs, path::Path, process::Command, sync::Once};

use crate::support::{
    ARCHITECTURE, Folder, lictor_path, release_file, release_name, released_program, repository, run,
};

const FOLDER: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/hosts");
const RELEASED_COMMIT: &str = "2ec87014";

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

/// Adds the released program as `previous` and `previous.deb`, with the scripts of its commit. Returns `false` if it is
/// missing.
pub fn add_previous() -> bool {
    static IS_BUILT: Once = Once::new();
    let Some(program) = released_program() else { return false };
    IS_BUILT.call_once(|| {
        let source = Folder::new();
        let script =
            r#"git archive "$1" packaging examples docs '*.md' Cargo.toml LICENSE-MIT | tar -x -C "$2""#;
        run(Command::new("sh")
            .args(["-ec", script, "sh", RELEASED_COMMIT])
            .arg(&source)
            .current_dir(repository()))
        .success();
        fs::copy(source.join("examples/systemd/lictor.service"), folder().join("previous.service")).unwrap();
        build(&source, &program, "previous");
    });
    true
}

/// The package is not compressed, because that would take most of the time.
fn build(source: &Path, program: &Path, name: &str) {
    let copy = Path::new(FOLDER).join(name);
    run(Command::new("strip").arg(program).arg("-o").arg(&copy)).success();
    run(Command::new(source.join("packaging/deb")).args([&copy, &copy.with_extension("deb")]).arg("-Znone"))
        .success();
}
