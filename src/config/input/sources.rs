//! Reads the configuration sources into trees, and merges them in the order of their priority.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ahash::AHashMap;

use super::reader::Diagnostics;
use crate::{Flags, Format};
use lictor_catalog::syntax::{Diagnostic, Kind, Member, SourceLocation, Value, hcl, json};
use lictor_io::{
    file_watch::{self, FileStates},
    plain_text::{self, SMALL_BYTES_MAX, display_io_error},
};

/// Maps whose keys the user chooses. Only these keys are case-sensitive.
const FREE_MAPS: &[&str] = &["node_meta", "service_ttl", "response_headers"];
/// Keys whose value is a list of blocks.
const BLOCK_LISTS: &[&str] = &["watches", "managed_service_provider"];
/// Maximum size of all files together. Beyond it, no file is parsed.
const ALL_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of entries in a directory. A directory with more is an error.
const ENTRIES_MAX: usize = 50_000;
/// Maximum number of `lictor` blocks in one file.
const LICTOR_BLOCKS_MAX: usize = 100;

/// The paths and the decoded texts of configuration files, in the order of their priority. Clones share them.
#[derive(Clone, Default, PartialEq)]
pub struct FileTexts(pub Arc<Vec<(PathBuf, String)>>);

/// Shows only the paths, because the texts have secrets.
impl fmt::Debug for FileTexts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(path, _)| path)).finish()
    }
}

/// Reads all sources in order of increasing priority: list flags, files, other flags, `-hcl` texts.
pub fn read(flags: &Flags, diagnostics: &Diagnostics) -> Vec<Vec<Member>> {
    parse(flags, &read_texts(flags, diagnostics), diagnostics)
}

/// Reads the files that the flags name.
pub fn read_texts(flags: &Flags, diagnostics: &Diagnostics) -> FileTexts {
    let paths: Vec<PathBuf> =
        flags.paths.iter().flat_map(|path| files(Path::new(path), flags.format, diagnostics)).collect();
    // Files above their own limit are reported by name.
    let sizes = paths.iter().filter_map(|path| Some(fs::metadata(path).ok()?.len()));
    let bytes: u64 = sizes.filter(|bytes| *bytes <= SMALL_BYTES_MAX).sum();
    if bytes > ALL_BYTES_MAX {
        let (paths, max) = (flags.paths.join(", "), ALL_BYTES_MAX >> 20);
        let text =
            format!("the configuration files in {paths} have {bytes} bytes; expected at most {max} MiB");
        diagnostics.error(SourceLocation::default(), text);
        return FileTexts::default();
    }
    let with_text = |path: PathBuf| read_text(&path, diagnostics).map(|text| (path, text));
    FileTexts(Arc::new(paths.into_iter().filter_map(with_text).collect()))
}

/// Works like [`read`], with these texts as the files.
pub fn parse(flags: &Flags, texts: &FileTexts, diagnostics: &Diagnostics) -> Vec<Vec<Member>> {
    let mut lists = Vec::new();
    merge(&mut lists, flags.keys.lists.clone());
    let mut trees = vec![lists];
    for (path, text) in texts.0.iter() {
        let Some(mut tree) = parse_text(path, text, flags.format, diagnostics) else { continue };
        if flags.packaged_file.as_ref() == Some(path) {
            tree.retain(|member| !is_for_single_server(member));
        }
        trees.push(tree);
    }
    let mut scalars = Vec::new();
    merge(&mut scalars, flags.keys.scalars.clone());
    trees.push(scalars);
    for (at, fragment) in flags.fragments.iter().enumerate() {
        let file: Arc<str> = format!("flags-{at}.hcl").into();
        trees.extend(into_members(hcl::parse_config(&file, fragment), diagnostics));
    }
    trees
}

/// Returns whether a key of the package's file makes the agent a datacenter of its own.
fn is_for_single_server(Member { key, value }: &Member) -> bool {
    match key.as_str() {
        "server" | "bootstrap_expect" | "datacenter" => true,
        "bind_addr" => matches!(&value.kind, Kind::Text(address) if address == "127.0.0.1"),
        _ => false,
    }
}

/// Returns the state of all configuration files.
pub fn file_states(flags: &Flags) -> FileStates {
    // `read` reports problems.
    let ignored = Diagnostics::default();
    file_watch::file_states(
        flags.paths.iter().flat_map(|path| files(Path::new(path), flags.format, &ignored)),
    )
}

/// Replaces each list of one block by this block. Programs that convert HCL to JSON write all blocks as lists.
pub fn unwrap_blocks(members: &mut [Member]) {
    for Member { key, value } in members {
        if BLOCK_LISTS.iter().any(|list| key.eq_ignore_ascii_case(list)) {
            continue;
        }
        if key.eq_ignore_ascii_case("kubernetes") {
            // Each block is one cluster, so blocks of different files are appended and not merged.
            if let Kind::Object(_) = value.kind {
                value.kind = Kind::List(vec![value.clone()]);
            }
            continue;
        }
        if let Kind::List(items) = &mut value.kind
            && let [Value { kind: Kind::Object(_), .. }] = items[..]
        {
            *value = items.remove(0);
        }
        if let Kind::Object(inner) = &mut value.kind {
            unwrap_blocks(inner);
        }
    }
}

/// Splits a source so that each part has at most one `lictor` block. The parts are then merged like separate files.
/// This lets users add an example of the manual to a file that has the block already.
pub fn split_at_lictor_blocks(tree: Vec<Member>, diagnostics: &Diagnostics) -> Vec<Vec<Member>> {
    let (mut parts, mut blocks) = (vec![Vec::new()], 0);
    for member in tree {
        let is_lictor = member.key.eq_ignore_ascii_case("lictor");
        blocks += usize::from(is_lictor);
        if !is_lictor || blocks == 1 {
            parts[0].push(member);
        } else if blocks <= LICTOR_BLOCKS_MAX {
            parts.push(vec![member]);
        } else {
            let text =
                format!("found {blocks} or more 'lictor' blocks; expected at most {LICTOR_BLOCKS_MAX}");
            diagnostics.error(member.value.location, text);
            break;
        }
    }
    parts
}

/// Merges `later` into `base`. Lists are appended, blocks and maps are merged, and other values are replaced.
pub fn merge(base: &mut Vec<Member>, later: Vec<Member>) {
    merge_as(base, later, str::to_lowercase);
}

fn merge_as(base: &mut Vec<Member>, later: Vec<Member>, name: fn(&str) -> String) {
    let mut known: AHashMap<String, usize> =
        base.iter().enumerate().map(|(at, member)| (name(&member.key), at)).collect();
    for member in later {
        let key = name(&member.key);
        let Some(existing) = known.get(&key).and_then(|at| base.get_mut(*at)) else {
            known.insert(key, base.len());
            base.push(member);
            continue;
        };
        let normalize = if FREE_MAPS.contains(&key.as_str()) { str::to_string } else { str::to_lowercase };
        match (&mut existing.value.kind, member.value) {
            (_, Value { kind: Kind::Null, .. }) => {}
            (Kind::Object(existing), Value { kind: Kind::Object(members), .. }) => {
                merge_as(existing, members, normalize)
            }
            (Kind::List(existing), Value { kind: Kind::List(values), .. }) => existing.extend(values),
            (_, later) => existing.value = later,
        }
    }
}

/// Returns a file, or the files in a directory sorted by name. Files with other extensions than `.hcl` and
/// `.json` are skipped there.
pub fn files(path: &Path, format: Option<Format>, diagnostics: &Diagnostics) -> Vec<PathBuf> {
    let known = |path: &Path| format.is_some() || Format::from_path(path).is_some();
    let display_path = path.display();
    let paths = match fs::metadata(path) {
        Ok(found) if found.is_dir() => list(path, ENTRIES_MAX),
        Ok(_) if known(path) => return vec![path.to_path_buf()],
        Ok(_) => {
            let text = format!(
                "file {display_path} has unknown extension; must be .hcl or .json, or config format must be set"
            );
            diagnostics.error(SourceLocation::default(), text);
            return vec![];
        }
        Err(error) => Err(error),
    };
    let paths = paths.unwrap_or_else(|error| {
        let text = format!(
            "config: Open failed on {display_path}. open {display_path}: {}",
            display_io_error(&error)
        );
        diagnostics.error(SourceLocation::default(), text);
        vec![]
    });
    let (read, skipped): (Vec<PathBuf>, Vec<PathBuf>) = paths.into_iter().partition(|file| known(file));
    for file in skipped {
        let must = "extension must be .hcl or .json, or config format must be set";
        diagnostics.warn(SourceLocation::default(), format!("skipping file {}, {must}", file.display()));
        if known(Path::new(&file.as_os_str().to_ascii_lowercase())) {
            let location = SourceLocation { file: file.display().to_string().into(), line: 0, column: 0 };
            let text = "the file was skipped; expected the extension .hcl or .json in lower case".into();
            diagnostics.misnamed_files.borrow_mut().push(Diagnostic { location, text });
        }
    }
    read
}

/// Returns the regular files in a directory, sorted by name. Others are left out, because reading a pipe
/// might never end.
fn list(directory: &Path, entries_max: usize) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?
        .map(|entry| entry.map(|entry| entry.path()))
        .take(entries_max + 1)
        .collect::<io::Result<Vec<PathBuf>>>()?;
    if paths.len() > entries_max {
        return Err(io::Error::other(format!("the directory has more than {entries_max} entries")));
    }
    // Emacs and macOS create such files beside those that a user edits or copies.
    paths.retain(|path| {
        !matches!(path.file_name().unwrap_or_default().as_encoded_bytes(), [b'.', b'#' | b'_', ..])
    });
    paths.retain(|path| fs::metadata(path).map_or(true, |found| found.is_file()));
    paths.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    Ok(paths)
}

/// Parses a file. Returns `None` if it is empty or invalid.
pub fn read_file(path: &Path, format: Option<Format>, diagnostics: &Diagnostics) -> Option<Vec<Member>> {
    parse_text(path, &read_text(path, diagnostics)?, format, diagnostics)
}

fn read_text(path: &Path, diagnostics: &Diagnostics) -> Option<String> {
    let file: Arc<str> = path.display().to_string().into();
    let problem = match plain_text::read_small(path).map(|bytes| plain_text::decode(&bytes)) {
        Ok(Ok(text)) => return Some(text),
        Ok(Err(error)) => format!("failed to parse: {error}"),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            format!("the file is too large; expected at most {} MiB", SMALL_BYTES_MAX >> 20)
        }
        Err(error) => format!("config: ReadFile failed: {}", display_io_error(&error)),
    };
    diagnostics.error(SourceLocation { file, line: 0, column: 0 }, problem);
    None
}

fn parse_text(
    path: &Path,
    text: &str,
    format: Option<Format>,
    diagnostics: &Diagnostics,
) -> Option<Vec<Member>> {
    let file: Arc<str> = path.display().to_string().into();
    if text.trim_start_matches('\u{feff}').trim().is_empty() {
        return None;
    }
    let parsed = match format.or(Format::from_path(path)) {
        Some(Format::Json) => parse_json(&file, text, diagnostics),
        _ => hcl::parse_config(&file, text),
    };
    into_members(parsed, diagnostics)
}

/// Parses JSON, and warns of the first value that a repeated key replaces.
fn parse_json(file: &Arc<str>, text: &str, diagnostics: &Diagnostics) -> Result<Value, Diagnostic> {
    let all = json::parse_repeated(file, text)?;
    let Some(Member { key, value }) = find_replaced(&all) else { return Ok(all) };
    let warning = format!(
        "this value is ignored, because its object has the key {key:?} again; several checks or services need a list"
    );
    diagnostics.warn(value.location.clone(), warning);
    json::parse(file, text)
}

fn find_replaced(value: &Value) -> Option<&Member> {
    match &value.kind {
        Kind::List(items) => items.iter().find_map(find_replaced),
        Kind::Object(members) => {
            let mut seen = AHashMap::new();
            members
                .iter()
                .find_map(|member| seen.insert(&member.key, member).or_else(|| find_replaced(&member.value)))
        }
        _ => None,
    }
}

/// Returns the members of the object that a file contains. Reports an error if it contains something else.
fn into_members(parsed: Result<Value, Diagnostic>, diagnostics: &Diagnostics) -> Option<Vec<Member>> {
    let (location, reason) = match parsed {
        Ok(Value { kind: Kind::Object(members), .. }) => return Some(members),
        Ok(Value { kind: Kind::Null, .. }) => return None,
        Ok(value) => {
            let reason = format!("expected an object, found {}", value.type_name());
            (value.location, reason)
        }
        Err(error) => (error.location, error.text),
    };
    diagnostics.error(location, format!("failed to parse: {}", super::reader::hide_urls(&reason)));
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    #[test]
    fn directory_with_too_many_entries_is_refused() {
        let folder = TempDir::new().unwrap();
        ["a.hcl", "b.hcl", "c"].iter().for_each(|name| fs::write(folder.path().join(name), "").unwrap());
        assert_eq!(list(folder.path(), 3).unwrap().len(), 3);
        assert_eq!(list(folder.path(), 2).unwrap_err().to_string(), "the directory has more than 2 entries");
    }
}
