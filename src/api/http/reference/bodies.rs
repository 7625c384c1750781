//! Lists the fields of request bodies. It reads the `keys!` declarations as text, because their structs are private.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use regex::{Captures, Regex};

/// The files outside of `src/api/http` with structs that bodies contain, or that read parameters.
const OTHER_FILES: [&str; 3] = ["../check/keys.rs", "../mesh/servers.rs", "../catalog/model/proxy.rs"];

/// A field: its attribute, identifier, type and keys.
static FIELD: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?:#\[(.*)\]\s*)?(?:r#)?(\w+): ([\w<>]+(?:, \w+>)?)(?: = "(.*?)")?"#).unwrap()
});

pub struct Bodies {
    sources: Vec<(PathBuf, String)>,
    /// The names of the objects to which routes refer.
    linked: BTreeSet<String>,
}

/// A struct, by the position of its file in `Bodies::sources` and its name.
type Declared = (usize, String);

impl Bodies {
    pub fn new() -> Bodies {
        let mut files = OTHER_FILES.map(PathBuf::from).to_vec();
        collect(Path::new("http"), &mut files);
        let read = |file: PathBuf| {
            let text = fs::read_to_string(&file).unwrap();
            let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            (file, code.collect::<Vec<_>>().join("\n"))
        };
        Bodies { sources: files.into_iter().map(read).collect(), linked: BTreeSet::new() }
    }

    /// Returns whether the code contains this text in quotes.
    pub fn has_literal(&self, text: &str) -> bool {
        let literal = format!("{text:?}");
        self.sources.iter().any(|(_, source)| source.contains(&literal))
    }

    /// Replaces each `<NAME>` by a link to the object with this name.
    pub fn link_names(&mut self, text: &str) -> String {
        let mut parts = text.split('<');
        let start = parts.next().unwrap_or_default().to_string();
        parts.filter_map(|part| part.split_once('>')).fold(start, |text, (name, rest)| {
            self.linked.insert(name.into());
            text + &link(name) + rest
        })
    }

    /// Returns the sections of all objects. Each row has a name, a file with a struct, and a description.
    pub fn describe(mut self, rows: &[Vec<String>], faults: &mut Vec<String>) -> String {
        let declared = |row: &Vec<String>| {
            let (file, name) = row[1].split_once(' ').expect("a file and a struct");
            let at = self.sources.iter().position(|(path, _)| path.ends_with(file));
            (at.unwrap_or_else(|| panic!("there is no file {file}")), name.to_string())
        };
        let objects: Vec<(Declared, &str)> = rows.iter().map(|row| (declared(row), &*row[0])).collect();
        let mut text = String::new();
        for ((declared, name), row) in objects.iter().zip(rows) {
            let fields = self.fields(declared, &objects).unwrap_or_else(|fault| {
                faults.push(format!("{name}: {fault}"));
                Vec::new()
            });
            let (about, fields) = (self.link_names(&row[2]), self.link_names(&fields.join(", ")));
            text += &format!("\n### {name}\n\n{about}\n\nFields: {fields}\n");
        }
        let described: BTreeSet<String> = rows.iter().map(|row| row[0].clone()).collect();
        let unmatched = described.symmetric_difference(&self.linked);
        faults.extend(unmatched.map(|name| format!("the object {name} is not described, or not used")));
        text
    }

    /// Returns each field of a struct with its type, except those that are ignored or not supported.
    fn fields(&self, (file, name): &Declared, objects: &[(Declared, &str)]) -> Result<Vec<String>, String> {
        let declaration = self.sources[*file].1.split_once(&format!("struct {name} {{"));
        let (declaration, _) = declaration
            .and_then(|(_, rest)| rest.split_once('}'))
            .ok_or(format!("there is no struct {name}"))?;
        let mut fields = Vec::new();
        for field in FIELD.captures_iter(declaration) {
            let (attribute, key) = (field.get(1).map_or("", |found| found.as_str()), key(&field));
            if key == ".." && !field[2].starts_with('_') {
                let with =
                    attribute.strip_prefix("serde(with = \"").and_then(|rest| rest.strip_suffix("\")"));
                fields.extend(self.fields(&self.find(*file, with.unwrap_or(&field[3]))?, objects)?);
            } else if !field[2].starts_with('_') && !key.is_empty() && attribute != "serde(skip)" {
                fields.push(format!("`{key}` ({})", self.type_name(*file, &field[3], objects)?));
            }
        }
        Ok(fields)
    }

    fn type_name(&self, file: usize, rust: &str, objects: &[(Declared, &str)]) -> Result<String, String> {
        let (outer, inner) =
            rust.strip_suffix('>').and_then(|rest| rest.split_once('<')).unwrap_or((rust, ""));
        let inner = || self.type_name(file, inner.rsplit(", ").next().unwrap_or(inner), objects);
        Ok(match outer {
            "Option" => inner()?,
            "Vec" => format!("list of {}", inner()?),
            "Map" | "BTreeMap" | "Pairs" => format!("map of {}", inner()?),
            "Header" => "map of list of text".into(),
            "String" | "Text" | "Action" => "text".into(),
            "bool" => "boolean".into(),
            "i64" | "u64" | "u16" | "f64" => "number".into(),
            "DurationText" | "Span" | "Value" => "duration".into(),
            "Object" | "Settings" | "Permission" => "object".into(),
            name => {
                let declared = self.find(file, name)?;
                let object = objects.iter().find(|(other, _)| *other == declared);
                format!("<{}>", object.ok_or(format!("the struct {name} is not described"))?.1)
            }
        })
    }

    /// Finds a struct in this file, or else one that another file exports.
    fn find(&self, file: usize, name: &str) -> Result<Declared, String> {
        let declaration = format!("struct {name} {{");
        let is_exported =
            |text: &str| [") ", "pub "].iter().any(|start| text.contains(&format!("{start}{declaration}")));
        let exported = || self.sources.iter().position(|(_, text)| is_exported(text));
        let found = self.sources[file].1.contains(&declaration).then_some(file).or_else(exported);
        Ok((found.ok_or(format!("the type {name} is unknown"))?, name.into()))
    }
}

/// Returns the first key of a field in a body. It is empty if only files have this field.
fn key(field: &Captures) -> String {
    match field.get(4) {
        Some(keys) => keys.as_str().split(['|', ';', '*']).next().unwrap_or_default().into(),
        None => {
            let words = field[2].split('_').filter(|word| !word.is_empty());
            words.map(|word| word[..1].to_uppercase() + &word[1..]).collect()
        }
    }
}

fn link(name: &str) -> String {
    format!("[{name}](#{})", name.to_lowercase().replace(' ', "-"))
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    let mut paths: Vec<PathBuf> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}
