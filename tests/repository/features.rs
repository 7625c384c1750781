//! Tests that Cargo compiles nothing again when the tests of one crate run after those of all crates.

use std::{collections::BTreeSet, fs};

use crate::support::{piped, run};

/// Returns each package that the tests of these packages need, with its features.
fn packages_with_features(selection: &[&str]) -> BTreeSet<String> {
    let mut command = piped(env!("CARGO"));
    command.args(["tree", "--frozen", "--edges=normal,build,dev", "--prefix=none", "--format={p} {f}"]);
    let printed = run(command.args(selection)).success();
    let lines = printed.lines().map(|line| line.trim_end_matches("(*)").trim());
    lines.filter(|line| !line.is_empty()).map(String::from).collect()
}

#[test]
fn tests_of_one_crate_have_the_features_of_all_tests() {
    let of_all = packages_with_features(&[]);
    let folders = fs::read_dir("src").unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir());
    let crates = folders.map(|folder| format!("lictor-{}", folder.file_name().display()));
    for name in crates.chain(["lictor".into(), "lictor-sim".into()]) {
        let of_one = packages_with_features(&["--package", &name]);
        let different: Vec<&String> = of_one.difference(&of_all).collect();
        assert!(
            different.is_empty(),
            "`cargo test -p {name}` compiles these again; see tests/features: {different:#?}"
        );
    }
}
