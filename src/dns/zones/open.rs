//! Reads one zone file and the files that it includes from the disk, with the origin that belongs to it.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    lex::Position,
    master::{self, BYTES_MAX, ParsedFile, Records, SourceFile, ZoneFileError},
    origin,
    zone::{display_name, key_in},
};
use lictor_io::{
    file_watch::{FileStates, file_state},
    plain_text,
};

/// A zone file, and its origin in wire form if the configuration states one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    pub path: PathBuf,
    pub origin: Option<Vec<u8>>,
}

/// Reads a zone file. Returns the state of the file and of all files that it includes, too.
pub fn open_zone(Source { path, origin }: &Source) -> (ParsedFile, FileStates) {
    let mut file_states = FileStates::from([(path.clone(), file_state(path))]);
    let mut left = BYTES_MAX;
    let read = match read_file(path, &mut left) {
        Ok(text) => {
            let mut parse = |origin| parse(path, &text, origin, left, &mut file_states);
            match origin {
                Some(origin) => with_origin(parse(Some(origin.clone())).build(), origin),
                None => without_origin(path, &mut parse),
            }
        }
        Err(text) => {
            let error = ZoneFileError { file: display(path), at: Position::default(), text };
            ParsedFile { zone: Err(vec![error]), name: None, warnings: Vec::new() }
        }
    };
    (read, file_states)
}

/// Checks that a file has the zone for which it is configured. It is the file of that zone even if it has errors.
fn with_origin(mut read: ParsedFile, origin: &[u8]) -> ParsedFile {
    if let Some((name, (file, at))) = read.name.take_if(|(name, _)| !name.eq_ignore_ascii_case(origin)) {
        let (name, expected) = (display_name(&name), display_name(origin));
        let text =
            format!("the SOA record is at {name}; expected {expected}, as lictor.dns.zone_files states");
        read = ParsedFile {
            zone: Err(vec![ZoneFileError { file: file.clone(), at, text }]),
            name: Some((origin.to_ascii_lowercase(), (file, at))),
            warnings: Vec::new(),
        };
    }
    read
}

/// Parses a file with the origin that its name and its records show.
fn without_origin(path: &Path, parse: &mut dyn FnMut(Option<Vec<u8>>) -> Records) -> ParsedFile {
    let file_name = path.file_name().and_then(|name| name.to_str());
    let own = file_name.and_then(origin::of_file);
    let first = parse(own.clone());
    let (Some(file_name), Some(own), Some(zone)) = (file_name, own, first.zone_without_origin()) else {
        return first.build();
    };
    let (zone, mut origins) = (zone.to_vec(), origin::shorter(file_name));
    if !zone.eq_ignore_ascii_case(&own) {
        // The SOA record has the name of the zone.
        let is_origin = origins.iter().any(|origin| origin.eq_ignore_ascii_case(&zone))
            || first.records.iter().any(|record| key_in(&record.owner, &zone).is_none());
        let second = is_origin.then(|| parse(Some(zone.clone())));
        return second
            .filter(|second| second.zone_without_origin() == Some(&zone[..]))
            .unwrap_or(first)
            .build();
    }
    if !origin::is_doubtful(file_name) {
        return first.build();
    }
    origins.insert(0, own);
    match origin::shown_by(&parse(Some(origin::PLACEHOLDER.into())).records, &origins) {
        Some(shown) if *shown == origins[0] => first.build(),
        Some(shown) => parse(Some(shown.clone())).build(),
        None => {
            let text = format!(
                "the origin {} is taken from the name of the file; if it is wrong, set lictor {{ dns {{ zone_files = {{ \"ORIGIN\" = {path:?} }} }} }}, or add $ORIGIN to the file",
                display_name(&zone)
            );
            let mut read = first.build();
            read.warnings.insert(0, ZoneFileError { file: display(path), at: Position::default(), text });
            read
        }
    }
}

/// Parses the text of a zone file. `left` is the number of bytes that the included files may have.
fn parse(
    path: &Path,
    text: &[u8],
    origin: Option<Vec<u8>>,
    mut left: u64,
    file_states: &mut FileStates,
) -> Records {
    let root = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut open = |file: &str, included: &str| {
        let path = Path::new(file).parent().unwrap_or(Path::new("")).join(included);
        // The first state counts, so that a change between two readings is noticed.
        file_states.entry(path.clone()).or_insert_with(|| file_state(&path));
        let inside =
            |path: &Path| Ok::<bool, io::Error>(path.canonicalize()?.starts_with(root.canonicalize()?));
        match inside(&path) {
            Ok(true) => {}
            Ok(false) => {
                return Err(format!("it is outside {}; expected a file in this directory", root.display()));
            }
            Err(error) => return Err(error.to_string()),
        }
        Ok(SourceFile { text: read_file(&path, &mut left)?, file: display(&path) })
    };
    master::parse(display(path), text, origin, &mut open)
}

/// Reads a regular file. `left` is the number of bytes that the zone may still have.
fn read_file(path: &Path, left: &mut u64) -> Result<Vec<u8>, String> {
    let bytes = plain_text::read(path, *left).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            format!("the zone file and the files that it includes have more than {BYTES_MAX} bytes")
        }
        _ => error.to_string(),
    })?;
    *left -= bytes.len() as u64;
    Ok(plain_text::normalize(&bytes))
}

pub fn display(path: &Path) -> Arc<str> {
    path.display().to_string().into()
}
