//! Tests rules for the source code that neither Cargo nor a linter knows: cycles of files, module documentation and
//! wording.

use std::{
    collections::{BTreeMap, BTreeSet},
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

/// Otherwise `lictor status` stays green while the loop fails. Duties of the leader report through `Term`.
#[test]
fn loops_that_retry_report_to_the_supervisor() {
    // The configured addresses may be gone for good, an old snapshot does no harm, and an alias check shows its own errors.
    const HARMLESS: [&str; 3] =
        ["agent/join.rs", "raft/snapshot_store.rs", "cluster/client/followed_nodes.rs"];
    let is_unsupervised = |(file, text): &(PathBuf, String)| {
        let is_harmless = HARMLESS.iter().any(|harmless| file.ends_with(harmless));
        text.contains("will retry")
            && !text.contains("supervisor::")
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
    let unchecked =
        ["propose_as_leader(", ".propose_for(", "registrations.change(", "registrations.update_check("];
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

/// Files that may be in a cycle with the `impl` files of a type, each with the reason.
const CYCLE_EXCEPTIONS: [(&str, &str); 3] = [
    ("src/catalog/access/checks.rs", "it checks the records that `Catalog` stores, and `Write` calls it"),
    ("src/catalog/copies/digest.rs", "it reads `Catalog`, whose tables declare their part of the digest"),
    ("src/catalog/read/view.rs", "it wraps `Catalog`, which explains DNS rules with the rights of a `View`"),
];

/// Without cycles, a file can be understood without the files that use it. Only the file that defines a type and the
/// files with its inherent `impl` blocks may import each other.
#[test]
fn files_have_no_import_cycles() {
    let mut found = Vec::new();
    for folder in crates() {
        let is_for_tests = |name: &str| ["tests", "fuzz", "sim", "sim_disk", "note"].contains(&name);
        let mut sources = sources(folder.to_str().unwrap());
        sources.retain(|(file, _)| !module_of(file).split("::").any(is_for_tests));
        let in_cycles =
            files_in_cycles(&sources.iter().map(|(file, text)| (module_of(file), &**text)).collect());
        found.extend(
            sources.into_iter().map(|(file, _)| file).filter(|file| in_cycles.contains(&module_of(file))),
        );
    }
    found.sort();
    let exceptions = CYCLE_EXCEPTIONS.map(|(file, _)| PathBuf::from(file));
    assert_eq!(found, exceptions, "the files in import cycles (left) must be the exceptions (right)");
}

/// The text of each file of a crate, by its module path.
type Files<'a> = BTreeMap<String, &'a str>;
/// The files to which each file leads.
type Graph = BTreeMap<String, Vec<String>>;

/// Returns the files that are in a cycle of imports, except for the largest unit of each cycle. A unit consists of the
/// files that are connected by inherent `impl` blocks.
fn files_in_cycles(files: &Files) -> BTreeSet<String> {
    let (mut imports, mut impls) = (Graph::new(), Graph::new());
    for (module, text) in files {
        for path in declared_paths(text, false) {
            let Some(file) = file_of(module, &path, files) else { continue };
            if implemented_types(text).any(|name| name == imported_name(&path)) {
                impls.entry(module.clone()).or_default().push(file.clone());
                impls.entry(file.clone()).or_default().push(module.clone());
            }
            imports.entry(module.clone()).or_default().push(file);
        }
    }
    let reached: BTreeMap<_, _> = files.keys().map(|file| (file, reachable(&imports, file))).collect();
    let outside_largest_unit = |file| {
        let cycle: BTreeSet<String> =
            reached[file].iter().filter(|other| reached[other].contains(file)).cloned().collect();
        let units = cycle.iter().map(|member| &reachable(&impls, member) & &cycle);
        &cycle - &units.max_by_key(BTreeSet::len).unwrap()
    };
    files.keys().flat_map(outside_largest_unit).collect()
}

/// Returns `start` and all files to which it leads, also through other files.
fn reachable(graph: &Graph, start: &str) -> BTreeSet<String> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(file) = pending.pop() {
        if found.insert(file.to_string()) {
            pending.extend(graph.get(file).into_iter().flatten().map(String::as_str));
        }
    }
    found
}

/// Returns the names of the types for which a file has an inherent `impl` block.
fn implemented_types(text: &str) -> impl Iterator<Item = &str> {
    let heads = text.lines().filter_map(|line| line.strip_prefix("impl")?.strip_suffix(" {"));
    heads.filter(|head| !head.contains(" for ")).filter_map(|head| {
        let name = if head.starts_with('<') { head.split_once("> ")?.1 } else { head.strip_prefix(' ')? };
        name.split('<').next()
    })
}

#[test]
fn cycles_are_found_except_among_the_files_of_a_type() {
    let cycles = |a, b| {
        let root = "mod a;\nmod b;\n\npub use a::A;\npub use b::B;\n";
        let files = [("crate", root), ("crate::a", a), ("crate::b", b)];
        files_in_cycles(&files.map(|(module, text)| (module.to_string(), text)).into()).len()
    };
    assert_eq!(cycles("use crate::B;\n", ""), 0, "a re-export is not an import");
    assert_eq!(cycles("use crate::B;\n", "use crate::A;\n"), 1);
    assert_eq!(cycles("use crate::B;\n", "use crate::A;\n\nimpl<'a> A<'a> {\n}\n"), 0);
    assert_eq!(cycles("use crate::B;\n", "use crate::A;\n\nimpl Clone for A {\n}\n"), 1);
}

/// An item has one path, so that a reader finds the crate that defines it. The root names what it publishes, so that
/// an item does not become a part of its interface by accident.
#[test]
fn only_the_root_reexports_items_of_other_crates() {
    for (file, text) in sources("src") {
        let mut reexports = text.split("pub use lictor_").skip(1).filter_map(|rest| rest.split(';').next());
        let is_allowed = |tree: &str| file == Path::new("src/lib.rs") && !tree.contains('*');
        assert_eq!(reexports.find(|tree| !is_allowed(tree)), None, "{}", file.display());
    }
}

/// Returns the module path of a file in its crate: `crate::zones::lex` for `src/dns/zones/lex.rs`, `crate` for
/// `src/dns/lib.rs`.
fn module_of(file: &Path) -> String {
    let file = file.with_extension("");
    let names =
        file.iter().skip(2).filter_map(|name| name.to_str()).filter(|name| !["mod", "lib"].contains(name));
    names.fold("crate".into(), |path, name| format!("{path}::{name}"))
}

/// Returns the paths that a file imports, or those that it re-exports. Declarations in inline modules are ignored.
fn declared_paths(text: &str, reexports: bool) -> Vec<String> {
    let declarations = text.split(";\n").filter_map(|item| {
        let start = item.lines().position(|line| without_use(line).is_some())?;
        let lines: String = item.lines().skip(start).map(str::trim).collect();
        without_use(&lines).filter(|_| lines.starts_with("pub") == reexports).map(String::from)
    });
    declarations.flat_map(|tree| paths_of(&tree)).collect()
}

/// Returns the name that a path in a `use` declaration gives to its item: `b` for `a::b`, and `c` for `a::b as c`.
fn imported_name(path: &str) -> &str {
    path.rsplit([':', ' ']).next().unwrap_or(path)
}

/// Returns what follows `use` in a declaration of any visibility. `None` for other lines.
fn without_use(line: &str) -> Option<&str> {
    let (visibility, tree) = line.split_once("use ")?;
    let is_restricted = visibility.starts_with("pub(") && visibility.ends_with(") ");
    (is_restricted || ["", "pub "].contains(&visibility)).then_some(tree)
}

/// Returns the single paths of a `use` declaration: `a::b`, `a::c::d` and `a::c::e` for `a::{b, c::{d, e}}`.
fn paths_of(tree: &str) -> Vec<String> {
    let Some((prefix, list)) = tree.split_once('{') else { return vec![tree.into()] };
    let mut depth = 0;
    let branches = list.trim_end().strip_suffix('}').unwrap_or(list).split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let branches = branches.map(str::trim).filter(|branch| !branch.is_empty());
    branches.flat_map(paths_of).map(|path| format!("{prefix}{path}")).collect()
}

/// Returns the file that defines the item at `path`, if it is one of `files`. It follows the `use` declarations of the
/// files on the way.
fn file_of(module: &str, path: &str, files: &Files) -> Option<String> {
    let mut found = module.to_string();
    for (at, name) in path.split(" as ").next()?.split("::").enumerate() {
        let inner = format!("{found}::{name}");
        match name {
            "crate" => found = "crate".into(),
            "super" => found.truncate(found.rfind("::")?),
            "self" => {}
            _ if files.contains_key(&inner) => found = inner,
            _ if at == 0 => return None,
            _ => {
                let text = files.get(&found)?;
                // The module of a file that only tests use is declared, but it is not among the files.
                if text.contains(&format!("mod {name};")) {
                    return None;
                }
                let mut paths =
                    [true, false].into_iter().flat_map(|reexports| declared_paths(text, reexports));
                return match paths.find(|path| imported_name(path) == name) {
                    Some(path) => file_of(&found, &path, files),
                    None => Some(found),
                };
            }
        }
    }
    files.contains_key(&found).then_some(found)
}

#[test]
fn imported_files_are_found() {
    let parent = "mod sim;\n\npub(crate) use b::c::{V, W as Renamed};\nuse std::io::Error;\n";
    let modules =
        [("crate::dns", parent), ("crate::dns::a", ""), ("crate::dns::b", ""), ("crate::dns::b::c", "")];
    let files = modules.map(|(module, text)| (module.to_string(), text)).into();
    let imports = |text: &str| -> Vec<String> {
        declared_paths(text, false).iter().filter_map(|path| file_of("crate::dns::b", path, &files)).collect()
    };
    let nested = "use std::fmt;\n\nuse super::{\n    Z,\n    a::{self, Y as X},\n};\nuse c::f;\n";
    assert_eq!(imports(nested), ["crate::dns", "crate::dns::a", "crate::dns::a", "crate::dns::b::c"]);
    assert_eq!(imports("use crate::dns::{Error, Renamed, sim::Disk};\n"), ["crate::dns::b::c"]);
    assert!(imports("pub use c::X;\npub(super) use c::Y;\n// Files use c::Z;\n").is_empty());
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
