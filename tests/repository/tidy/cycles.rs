//! Finds the files of a crate that depend on each other, through `use` declarations or through paths in their code.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::Path,
    slice,
};

use super::{crates, references::References, sources};

/// The references of each file of a crate, by its module path.
type Files = BTreeMap<String, References>;
/// The files to which each file leads.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Without cycles, a file can be understood without the files that use it. Only the file that defines a type and the
/// files with its inherent `impl` blocks may import each other.
#[test]
fn files_have_no_import_cycles() {
    let mut report = String::new();
    for folder in crates() {
        let is_for_tests = |name: &str| ["tests", "fuzz", "sim", "sim_disk", "note"].contains(&name);
        let mut sources = sources(folder.to_str().unwrap());
        sources.retain(|(file, _)| !module_of(file).split("::").any(is_for_tests));
        let files = sources.iter().map(|(file, text)| (module_of(file), References::read(text))).collect();
        let in_cycles = files_in_cycles(&files);
        for (file, _) in sources {
            if let Some(cycle) = in_cycles.get(&module_of(&file)) {
                report += &format!("\n{}: {}", file.display(), cycle.join(" -> "));
            }
        }
    }
    assert!(report.is_empty(), "these files are in import cycles:{report}");
}

/// Returns the files that are in a cycle of imports, except for the largest unit of each cycle. A unit consists of the
/// files that are connected by inherent `impl` blocks. Each file comes with its shortest cycle.
fn files_in_cycles(files: &Files) -> BTreeMap<String, Vec<String>> {
    let imports: Graph = files.keys().map(|module| (module.clone(), imported_files(module, files))).collect();
    let mut impls = Graph::new();
    for (module, references) in files {
        for file in references.implemented.iter().filter_map(|path| file_of(module, path, files)) {
            impls.entry(module.clone()).or_default().insert(file.clone());
            impls.entry(file).or_default().insert(module.clone());
        }
    }
    let reached: BTreeMap<_, _> = files.keys().map(|file| (file, reachable(&imports, file))).collect();
    let outside_largest_unit = |file| {
        let cycle: BTreeSet<String> =
            reached[file].iter().filter(|other| reached[other].contains(file)).cloned().collect();
        let units = cycle.iter().map(|member| &reachable(&impls, member) & &cycle);
        &cycle - &units.max_by_key(BTreeSet::len).unwrap()
    };
    let found: BTreeSet<String> = files.keys().flat_map(outside_largest_unit).collect();
    found.into_iter().map(|file| (file.clone(), shortest_cycle(&imports, &file))).collect()
}

/// Returns the other files that define what a file imports, or names in its code. A re-export alone is not an import.
fn imported_files(module: &str, files: &Files) -> BTreeSet<String> {
    let paths = files[module].imports.iter().chain(&files[module].in_code);
    paths.filter_map(|path| file_of(module, path, files)).filter(|file| file != module).collect()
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

/// Returns the shortest way from `start` back to itself. It must be in a cycle.
fn shortest_cycle(graph: &Graph, start: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut ways = VecDeque::from([vec![start.to_string()]]);
    loop {
        let way = ways.pop_front().expect("the file is in a cycle");
        for next in graph[&way[way.len() - 1]].iter().filter(|next| seen.insert(*next)) {
            let longer = [&way[..], slice::from_ref(next)].concat();
            if next == start {
                return longer;
            }
            ways.push_back(longer);
        }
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

/// Returns the file that defines the item at `path`, if it is one of `files`. It follows the `use` declarations of the
/// files on the way.
fn file_of(module: &str, path: &str, files: &Files) -> Option<String> {
    let mut found = module.to_string();
    let names: Vec<&str> = path.split(" as ").next()?.split("::").collect();
    for (at, &name) in names.iter().enumerate() {
        let inner = format!("{found}::{name}");
        match name {
            "crate" => found = "crate".into(),
            "super" => found.truncate(found.rfind("::")?),
            "self" => {}
            _ => {
                let references = files.get(&found);
                let declared = references.and_then(|references| references.names.get(name));
                // A function may have the name of a module. Only a module is followed by further names.
                let is_last = at + 1 == names.len();
                if files.contains_key(&inner) && !(is_last && (at == 0 || declared.is_some())) {
                    found = inner;
                    continue;
                }
                if let Some(declared) = declared {
                    let whole_path = [&[declared.as_str()], &names[at + 1..]].concat().join("::");
                    return file_of(&found, &whole_path, files);
                }
                // The module of a file that only tests use is declared, but it is not among the files.
                let is_test_module = references?.modules.iter().any(|module| module == name);
                // A first name that is not declared belongs to another crate, or to the file itself.
                return (at > 0 && !is_test_module).then_some(found);
            }
        }
    }
    files.contains_key(&found).then_some(found)
}

/// Returns the number of files that are reported in a crate with the modules `a` and `b`, which have these texts.
fn cycles(a: &str, b: &str) -> usize {
    let root = "mod a;\nmod b;\n\npub use a::A;\npub use b::B;\n";
    files_in_cycles(&read(&[("crate", root), ("crate::a", a), ("crate::b", b)])).len()
}

fn read(texts: &[(&str, &str)]) -> Files {
    texts.iter().map(|(module, text)| (module.to_string(), References::read(text))).collect()
}

#[test]
fn cycles_are_found_except_among_the_files_of_a_type() {
    assert_eq!(cycles("use crate::B;\n", ""), 0, "a re-export is not an import");
    assert_eq!(cycles("use crate::B;\n", "use crate::A;\n"), 1);
    assert_eq!(cycles("use crate::B;\n", "use crate::A;\n\nimpl<'a> A<'a> {\n}\n"), 0);
    assert_eq!(cycles("use crate::B;\n", "impl crate::A {\n}\n"), 0);
    assert_eq!(cycles("use crate::B;\n", "use crate::A;\n\nimpl Clone for A {\n}\n"), 1);
}

#[test]
fn cycles_through_paths_in_code_are_found() {
    for code in [
        "fn f() { crate::a::f() }",
        "fn f(_: Vec<super::a::Y>) {}",
        "const X: Y = Y { ..crate::A::DEFAULT };",
        "fn f() {\n    use crate::a::{Y, Z};\n}",
        "mod inline {\n    fn f() { super::super::a::f() }\n}",
        "fn f<'a>(_: &'a str) { g('\"', \"\\\\\", r\"\\\", \"//\", crate::a::f) }",
        "#[cfg(test)]\nmod tests {\n    const BRACE: char = '{';\n}\n\nfn f() { crate::a::f() }",
    ] {
        assert_eq!(cycles("use crate::B;\n", code), 1, "{code}");
    }
}

#[test]
fn cycles_through_names_of_modules_are_found() {
    let cycles = |root, user| {
        let folder = "mod item;\n\npub use item::f;\n";
        let item = "use crate::{Root, user::User};\n";
        let texts = [
            ("crate", root),
            ("crate::user", user),
            ("crate::folder", folder),
            ("crate::folder::item", item),
        ];
        files_in_cycles(&read(&texts)).len()
    };
    assert_eq!(cycles("mod folder;\nmod user;\n", "use crate::folder;\n"), 0);
    assert_eq!(cycles("mod folder;\n\nfn g() { folder::f() }\n", ""), 1);
    assert_eq!(cycles("mod folder;\n\npub use folder::f;\n\nfn g() { f() }\n", ""), 1);
    assert_eq!(cycles("", "use crate::folder;\n\nfn g() { folder::f() }\n"), 1);
    assert_eq!(cycles("", "use crate::folder::{self};\n\nfn g() { folder::item::f() }\n"), 1);
    assert_eq!(cycles("", "use crate::folder as other;\n\nfn g() { other::f() }\n"), 1);
}

#[test]
fn comments_literals_and_test_modules_form_no_cycles() {
    for code in [
        "// crate::a::f()\n/* crate::a::f() */",
        "/// See [`crate::a::f`].\nfn f() {}",
        "const TEXT: &str = \"\\\" crate::a::f()\";",
        "const TEXT: &str = r#\"\" crate::a::f()\"#;",
        "pub(in crate::a) fn f() {}",
        "mod inline {\n    fn f() { super::a::f() }\n}",
        "#[cfg(test)]\npub(crate) mod tests {\n    use crate::A;\n\n    fn f() { crate::a::f() }\n}",
    ] {
        assert_eq!(cycles("use crate::B;\n", code), 0, "{code}");
    }
}

#[test]
fn imported_files_are_found() {
    let parent = "mod sim;\n\npub(crate) use b::c::{V, W as Renamed};\nuse std::io::Error;\n";
    let files = read(&[
        ("crate::dns", parent),
        ("crate::dns::a", ""),
        ("crate::dns::b", ""),
        ("crate::dns::b::c", ""),
    ]);
    let imports = |text: &str| -> Vec<String> {
        let paths = References::read(text).imports;
        paths.iter().filter_map(|path| file_of("crate::dns::b", path, &files)).collect()
    };
    let nested = "use std::fmt;\n\nuse super::{\n    Z,\n    a::{self, Y as X},\n};\nuse c::f;\n";
    assert_eq!(imports(nested), ["crate::dns", "crate::dns::a", "crate::dns::a", "crate::dns::b::c"]);
    assert_eq!(imports("use crate::dns::{Error, Renamed, sim::Disk};\n"), ["crate::dns::b::c"]);
    assert!(imports("pub use c::X;\npub(super) use c::Y;\n// Files use c::Z;\n").is_empty());
}
