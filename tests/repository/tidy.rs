//! Tests rules for the source code that neither Cargo nor a linter knows: cycles of files, module documentation and
//! wording.

use std::{
    collections::BTreeMap,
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

/// Returns the folders of the crates in `src`.
fn crates() -> Vec<PathBuf> {
    let entries = fs::read_dir("src").unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_dir()).collect()
}

/// Without cycles, a file can be understood without the files that use it.
#[test]
fn files_have_no_import_cycles() {
    for folder in crates() {
        let files =
            sources(folder.to_str().unwrap()).into_iter().map(|(file, text)| (module_of(&file), text));
        let files: BTreeMap<String, String> = files.collect();
        let mut left: BTreeMap<&str, Vec<String>> =
            files.iter().map(|(module, text)| (&**module, imported_files(module, text, &files))).collect();
        // Repeatedly removes the files that import none of the others, or that none of the others imports.
        loop {
            let all = left.clone();
            left.retain(|module, imports| {
                let imports_others = imports.iter().any(|import| all.contains_key(&**import));
                imports_others && all.values().flatten().any(|import| import == module)
            });
            if left.len() == all.len() {
                break;
            }
        }
        assert!(left.is_empty(), "these files import each other in a cycle: {left:#?}");
    }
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

/// Returns the files that the `use` declarations of a file refer to. Declarations in inline modules are ignored.
fn imported_files(module: &str, text: &str, files: &BTreeMap<String, String>) -> Vec<String> {
    let declarations = text.split(";\n").filter_map(|item| {
        let start = item.lines().position(|line| without_use(line).is_some())?;
        let lines: String = item.lines().skip(start).map(str::trim).collect();
        without_use(&lines).map(String::from)
    });
    let paths = declarations.flat_map(|tree| paths_of(&tree));
    let mut imports: Vec<String> = paths.filter_map(|path| file_of(module, &path, files)).collect();
    imports.sort();
    imports.dedup();
    imports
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

/// Returns the file that contains the item at `path`, if it is one of `files` and not the file of `module` itself.
fn file_of(module: &str, path: &str, files: &BTreeMap<String, String>) -> Option<String> {
    let mut found = module.to_string();
    for (at, name) in path.split("::").enumerate() {
        let inner = format!("{found}::{name}");
        match name {
            "crate" => found = "crate".into(),
            "super" => found.truncate(found.rfind("::")?),
            "self" => {}
            _ if files.contains_key(&inner) => found = inner,
            _ if at == 0 => return None,
            _ => break,
        }
    }
    (found != module && files.contains_key(&found)).then_some(found)
}

#[test]
fn imported_files_are_found() {
    let modules = ["crate::dns", "crate::dns::a", "crate::dns::b", "crate::dns::b::c", "crate::dns::d"];
    let files = modules.map(|module| (module.to_string(), String::new())).into();
    let text = "use std::fmt;\n\nuse super::{\n    a::{X, Y},\n    b::c::f,\n};\npub use crate::dns::Z;\n";
    let imports = imported_files("crate::dns::d", text, &files);
    assert_eq!(imports, ["crate::dns", "crate::dns::a", "crate::dns::b::c"]);
    assert_eq!(imported_files("crate::dns::b", "mod c;\n\nuse c::f;\n", &files), ["crate::dns::b::c"]);
    let restricted = "pub(crate) use a::X;\npub(super) use b::Y;\n// Files use d::Z;\n";
    assert_eq!(imported_files("crate::dns", restricted, &files), ["crate::dns::a", "crate::dns::b"]);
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
