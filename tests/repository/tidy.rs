//! Tests rules for the source code that neither Cargo nor a linter knows: cycles of files, module documentation and
//! wording.

// With these paths, `rustc --test` can also compile this file alone.
#[path = "tidy/cycles.rs"]
mod cycles;
#[path = "tidy/references.rs"]
mod references;

use std::{
    fs,
    path::{Path, PathBuf},
};

#[test]
fn files_start_with_module_documentation() {
    let missing: Vec<String> = sources("src")
        .into_iter()
        .filter(|(_, text)| !text.starts_with("//! "))
        .map(|(file, _)| file.display().to_string())
        .collect();
    assert!(missing.is_empty(), "these files do not start with `//! `: {}", missing.join(", "));
}

/// The parser rejects `lictor.dns.spread = true`, so a message must show the nested form.
#[test]
fn messages_advise_no_key_with_dots() {
    let reference = fs::read_to_string("src/config/keys.txt").unwrap();
    let keys = reference.lines().filter_map(|line| Some(line.split_once(" | ")?.0));
    let dotted = Vec::from_iter(keys.filter(|key| key.contains('.')).map(|key| format!("{key} = ")));
    let is_advised = |line: &str| {
        let mut texts = line.split('"').skip(1).step_by(2).filter(|text| text.contains(" = "));
        texts.any(|text| dotted.iter().any(|key| text.contains(key)))
    };
    assert!(is_advised(r#"warn("set lictor.dns.spread = true")"#));
    for (file, text) in sources("src") {
        assert_eq!(text.lines().find(|line| is_advised(line)), None, "{}", file.display());
    }
}

/// Otherwise `lictor status` stays green while the loop fails. Duties of the leader report through `Term`.
#[test]
fn loops_that_retry_report_to_the_supervisor() {
    // The configured addresses may be gone for good, an old snapshot does no harm, and an alias check shows its own errors.
    const HARMLESS: [&str; 3] =
        ["agent/gossip/join.rs", "raft/snapshots/snapshot_store.rs", "cluster/client/followed_nodes.rs"];
    let is_unsupervised = |(file, text): &(PathBuf, String)| {
        let is_harmless = HARMLESS.iter().any(|harmless| file.ends_with(harmless));
        text.contains("will retry")
            && !text.contains("supervisor::")
            && !text.contains(".job(Code::")
            && !text.contains("term::Term")
            && !is_harmless
    };
    let files: Vec<PathBuf> =
        sources("src").into_iter().filter(is_unsupervised).map(|(file, _)| file).collect();
    assert!(files.is_empty(), "these files retry without a `Job` of `lictor_io::supervisor`: {files:?}");
}

/// These words usually hide who does something, or are unusual in technical English. A few uses are allowed.
#[test]
fn comments_and_names_are_in_plain_english() {
    const WORDS: [&str; 6] = ["whoever", "nobody", "somebody", "told", "anew", "stands"];
    const USES_MAX: usize = 20;
    let files = ["src", "tests", "benches"].into_iter().flat_map(sources);
    let uses: Vec<String> = files
        .filter(|(file, _)| file != Path::new("tests/repository/tidy.rs"))
        .flat_map(|(file, text)| {
            let has_word = |line: &str| {
                line.split(|c: char| !c.is_alphanumeric() && c != '_')
                    .any(|word| WORDS.contains(&&*word.to_lowercase()))
            };
            let lines = text.lines().enumerate().filter(|(_, line)| has_word(line));
            lines
                .map(|(at, line)| format!("{}:{}: {}", file.display(), at + 1, line.trim()))
                .collect::<Vec<_>>()
        })
        .collect();
    assert!(
        uses.len() <= USES_MAX,
        "{} lines contain one of {WORDS:?}; at most {USES_MAX} are allowed:\n{}",
        uses.len(),
        uses.join("\n")
    );
}

/// `Call` has functions that check the rights of the caller before they write. Only a bootstrap, a login and a logout
/// need no right.
#[test]
fn handlers_check_rights_before_they_write() {
    let unchecked = [
        "propose_unchecked(",
        "propose_via_leader(",
        "raft().propose(",
        "cluster.propose(",
        "registrations.change(",
        "registrations.update_check",
    ];
    let without_rights = ["src/api/http/v1/acl/bootstrap.rs", "src/api/http/v1/acl/login.rs"].map(Path::new);
    let handlers =
        sources("src/api/http/v1").into_iter().filter(|(file, _)| !without_rights.contains(&&**file));
    let uses: Vec<String> = handlers
        .filter(|(_, text)| unchecked.iter().any(|function| text.contains(function)))
        .map(|(file, _)| file.display().to_string())
        .collect();
    assert!(uses.is_empty(), "these files write without a check: {}", uses.join(", "));
}

/// If a result does not match the pattern of its branch, `select!` drops it and stops polling that branch. So a pattern
/// may fail only if the source has ended: `Some(name)` for a stream, and `Ok(())` for a change of a watched value.
#[test]
fn patterns_in_select_drop_no_results() {
    let mut errors = Vec::new();
    for (file, text) in sources("src") {
        errors.extend(lossy_branches(&text).iter().map(|branch| format!("{}: {branch}", file.display())));
    }
    assert!(errors.is_empty(), "match these results in the body of the branch:\n{}", errors.join("\n"));
}

/// Returns the branches of `select!` whose pattern can fail although more results may follow.
fn lossy_branches(text: &str) -> Vec<&str> {
    const STREAMS: [&str; 3] = [".next()", ".join_next()", ".recv()"];
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let is_refutable = |pattern: &str| {
        pattern.contains(|c: char| c.is_uppercase() || "[|\"".contains(c))
            || pattern.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| {
                ["true", "false"].contains(&word) || word.starts_with(|c: char| c.is_ascii_digit())
            })
    };
    let is_lossy = |branch: &&str| {
        let Some((pattern, rest)) = branch.split_once(" = ") else { return false };
        let future = rest.split(" =>").next().and_then(|head| head.split(", if ").next()).unwrap_or(rest);
        match pattern.strip_prefix("Some(") {
            Some(inner) => is_refutable(inner) || !STREAMS.iter().any(|call| future.ends_with(call)),
            None if pattern == "Ok(())" => !future.ends_with(".changed()"),
            None => is_refutable(pattern),
        }
    };
    let lines: Vec<&str> = text.lines().collect();
    let starts = lines.iter().enumerate().filter(|(_, line)| line.ends_with("select! {"));
    let branches = starts.flat_map(|(at, start)| {
        let outer = indentation(start);
        let body =
            lines[at + 1..].iter().take_while(move |line| line.is_empty() || indentation(line) > outer);
        body.filter(move |line| indentation(line) == outer + 4).map(|line| line.trim())
    });
    branches.filter(|branch| !branch.starts_with(['/', '}', '.'])).filter(is_lossy).collect()
}

#[test]
fn lossy_branches_are_found() {
    let is_lossy =
        |branch: &str| !lossy_branches(&format!("select! {{\n    {branch} => {{}}\n}}")).is_empty();
    for branch in [
        "Some(Ok(answer)) = set.join_next()",
        "Ok(stream) = tcp.accept()",
        "true = is_done()",
        "Some(x) = find()",
    ] {
        assert!(is_lossy(branch), "{branch}");
    }
    for branch in
        ["Some(answer) = set.join_next(), if waits", "Ok(()) = members.changed()", "(a, _) = both()"]
    {
        assert!(!is_lossy(branch), "{branch}");
    }
}

#[test]
fn unsafe_code_is_forbidden_in_every_crate() {
    let manifest = |folder: &Path| fs::read_to_string(folder.join("Cargo.toml")).unwrap();
    assert!(manifest(Path::new(".")).contains("[workspace.lints.rust]\nunsafe_code = \"forbid\""));
    for folder in crates().iter().chain([&PathBuf::from(".")]) {
        assert!(manifest(folder).contains("[lints]\nworkspace = true"), "{}", folder.display());
    }
}

/// A larger crate needs too much memory and time to compile. Comments and tests do not count.
#[test]
fn crates_have_at_most_25000_lines() {
    for folder in crates() {
        let files = sources(folder.to_str().unwrap());
        let product = files.iter().filter(|(file, _)| !file.to_string_lossy().contains("/tests"));
        let lines = product.flat_map(|(_, text)| text.lines().take_while(|line| *line != "mod tests {"));
        let count = lines.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count();
        assert!(count <= 25_000, "{} has {count} lines; split it", folder.display());
    }
}

/// Returns the folders of the crates in `src`.
fn crates() -> Vec<PathBuf> {
    let entries = fs::read_dir("src").unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_dir()).collect()
}

/// An item has one path, so that a reader finds the crate that defines it.
#[test]
fn no_crate_reexports_items_of_another_one() {
    for (file, text) in sources("src") {
        assert_eq!(text.lines().find(|line| line.contains("pub use lictor_")), None, "{}", file.display());
    }
}

/// Returns the path and content of all Rust files in a directory.
fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    collect(Path::new(folder), &mut found);
    assert!(!found.is_empty());
    found
}

fn collect(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
}
