//! Reads zone files, and notices when they change. If a changed file has errors, the zone stays as it was.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    lex::Position,
    master::{self, ZoneFileError},
    open::{Source, display, open_zone},
    origin,
    static_zones::{Served, StaticZones},
    zone::{Zone, display_name, key_in},
};
use crate::{protocol::wire::name_of, settings::Settings};
use lictor_io::file_watch::{FileStates, file_state};

/// Maximum number of zone files in a directory.
const FILES_MAX: usize = 4096;

/// The operator's zone files and their zones.
#[derive(Default)]
pub struct ZoneFiles {
    loaded: BTreeMap<Source, LoadedFile>,
    /// The files whose origin the configuration states.
    with_origin: Vec<Source>,
    /// State of all files when they were last read.
    read_states: FileStates,
    /// State of all files when `have_changed` last ran.
    checked: FileStates,
}

/// A zone file that was read, with or without errors.
struct LoadedFile {
    name: Option<Vec<u8>>,
    served: Served,
    /// State of the file and of all files that it includes.
    file_states: FileStates,
    /// The first error of the current version of the file.
    error: Option<String>,
}

/// Result of reading a file, for the log.
#[derive(Debug)]
pub enum LoadEvent {
    Error(ZoneFileError),
    /// The file has errors. Its zone is served as it was before.
    KeptOldZone(Arc<str>, String),
    /// The file has errors, and no valid version of it was ever read.
    Invalid(Arc<str>, Option<String>),
    Loaded {
        file: Arc<str>,
        zone: Arc<Zone>,
    },
    Removed(Arc<str>, String),
    /// The zone is served, but perhaps not as the operator expects.
    Warning(ZoneFileError),
}

impl ZoneFiles {
    /// Sets the files that are read in addition to the paths of each call: those of [`Settings::zone_files`].
    pub fn configure(&mut self, settings: &Settings) {
        let source = |(name, path): &(String, PathBuf)| {
            Some(Source { path: path.clone(), origin: Some(origin::parse(name)?.to_ascii_lowercase()) })
        };
        self.with_origin = settings.zone_files.iter().filter_map(source).collect();
    }

    /// Returns whether the files in `paths` have changed since they were read. A change counts only if the
    /// files look the same in two calls, so that no file is read while it is written.
    pub fn have_changed(&mut self, paths: &[PathBuf]) -> bool {
        let listed = list(paths, &self.with_origin).files;
        let included = self.loaded.values().flat_map(|loaded| loaded.file_states.keys());
        let now: FileStates = listed
            .iter()
            .map(|source| &source.path)
            .chain(included)
            .map(|path| (path.clone(), file_state(path)))
            .collect();
        let settled = now == self.checked;
        self.checked = now;
        settled && self.checked != self.read_states
    }

    /// Reads the files in `paths` that have changed, or all files. A file with errors keeps its former zone,
    /// and the zone of a deleted file is removed. Zones must not be in `domains`.
    pub fn read(&mut self, paths: &[PathBuf], domains: &[&str], all: bool) -> Vec<LoadEvent> {
        let Listing { files, errors } = list(paths, &self.with_origin);
        let mut events: Vec<LoadEvent> =
            errors.iter().map(|(_, error)| LoadEvent::Error(error.clone())).collect();
        let is_unreadable = |Source { path, origin }: &Source| {
            origin.is_none() && errors.iter().any(|(directory, _)| path.parent() == Some(directory))
        };
        let deleted = self.loaded.keys().filter(|it| files.binary_search(it).is_err() && !is_unreadable(it));
        for source in deleted.cloned().collect::<Vec<_>>() {
            if let Some(LoadedFile { name: Some(name), .. }) = self.loaded.remove(&source) {
                events.push(LoadEvent::Removed(display(&source.path), display_name(&name)));
            }
        }
        let is_unchanged =
            |loaded: &LoadedFile| loaded.file_states.iter().all(|(path, state)| file_state(path) == *state);
        let changed =
            files.iter().filter(|source| all || !self.loaded.get(*source).is_some_and(is_unchanged));
        let read: Vec<_> = changed.map(|source| (source, open_zone(source))).collect();
        // Removes the former zones first, because two files may have exchanged their zones.
        let valid = read.iter().filter(|(_, (read, _))| read.zone.is_ok());
        let mut before: BTreeMap<&Source, LoadedFile> =
            valid.filter_map(|(source, _)| Some((*source, self.loaded.remove(*source)?))).collect();
        for (source, (read, file_states)) in read {
            let before = before.remove(source).or_else(|| self.loaded.remove(source));
            self.add_file(source, (read, file_states), before, domains, &mut events);
        }
        self.read_states = self.loaded.values().flat_map(|loaded| loaded.file_states.clone()).collect();
        events
    }

    /// Returns each file that has errors, with the first one.
    pub fn errors(&self) -> Vec<(String, String)> {
        let error = |(source, loaded): (&Source, &LoadedFile)| {
            Some((source.path.display().to_string(), loaded.error.clone()?))
        };
        self.loaded.iter().filter_map(error).collect()
    }

    /// Returns the zones that are served. `builtin`: includes the zones of `localhost`.
    pub fn zones(&self, builtin: bool) -> StaticZones {
        let named = self
            .loaded
            .values()
            .filter_map(|loaded| Some((loaded.name.as_deref()?.into(), loaded.served.clone())));
        StaticZones::new(named, builtin)
    }

    /// Adds a file that was read, and the events for the log.
    fn add_file(
        &mut self,
        source: &Source,
        (read, file_states): (master::ParsedFile, FileStates),
        before: Option<LoadedFile>,
        domains: &[&str],
        events: &mut Vec<LoadEvent>,
    ) {
        let file = display(&source.path);
        let mut found = read.zone;
        if let (Some((name, location)), Ok(_)) = (&read.name, &found)
            && let Some(text) = self.invalid_name(source, name, domains)
        {
            found = Err(vec![ZoneFileError { file: location.0.clone(), at: location.1, text }]);
        }
        let error = found.as_ref().err().and_then(|errors| errors.first()).map(ToString::to_string);
        let loaded = match found {
            Ok(zone) => {
                let zone = Arc::new(zone);
                events.extend(read.warnings.into_iter().map(LoadEvent::Warning));
                events.push(LoadEvent::Loaded { file, zone: zone.clone() });
                LoadedFile { name: Some(zone.name.to_vec()), served: Some(zone), file_states, error }
            }
            Err(errors) => {
                events.extend(errors.into_iter().map(LoadEvent::Error));
                match before {
                    Some(LoadedFile { name: Some(name), served: Some(zone), .. })
                        if self.invalid_name(source, &name, domains).is_none() =>
                    {
                        events.push(LoadEvent::KeptOldZone(file, display_name(&name)));
                        LoadedFile { name: Some(name), served: Some(zone), file_states, error }
                    }
                    _ => {
                        let name = read.name.map(|(name, _)| name).or_else(|| source.origin.clone());
                        let name = name.filter(|name| self.invalid_name(source, name, domains).is_none());
                        events.push(LoadEvent::Invalid(file, name.as_deref().map(display_name)));
                        LoadedFile { name, served: None, file_states, error }
                    }
                }
            }
        };
        self.loaded.insert(source.clone(), loaded);
    }

    /// Returns why this file cannot define a zone of this name. `None` if it can.
    fn invalid_name(&self, source: &Source, name: &[u8], domains: &[&str]) -> Option<String> {
        let within = |domain: &&&str| {
            name_of(domain).is_some_and(|zone| key_in(name, &[&zone[..], &[0]].concat()).is_some())
        };
        if let Some(domain) = domains.iter().find(within) {
            return Some(format!(
                "the zone {} is part of {domain}, the domain of the catalog; expected another zone",
                display_name(name)
            ));
        }
        let other = self
            .loaded
            .iter()
            .find(|(other, loaded)| *other != source && loaded.name.as_deref() == Some(name));
        other.map(|(other, _)| {
            format!(
                "the zone {} is already defined in {}; expected one file per zone",
                display_name(name),
                other.path.display()
            )
        })
    }
}

struct Listing {
    /// The files in sorted order.
    files: Vec<Source>,
    /// Directories that cannot be read. Their zones stay as they are.
    errors: Vec<(PathBuf, ZoneFileError)>,
}

/// Lists the given files, and all `*.zone` files in the given directories. A file in `with_origin` is listed only with
/// its origins.
fn list(paths: &[PathBuf], with_origin: &[Source]) -> Listing {
    let files = with_origin.iter().filter(|source| file_state(&source.path).is_some()).cloned().collect();
    let mut listed = Listing { files, errors: Vec::new() };
    let stated: BTreeSet<&Path> = with_origin.iter().map(|source| &*source.path).collect();
    let source = |path: PathBuf| (!stated.contains(&*path)).then_some(Source { path, origin: None });
    for path in paths {
        if !path.is_dir() {
            if file_state(path).is_some() {
                listed.files.extend(source(path.clone()));
            }
            continue;
        }
        match list_directory(path) {
            Ok(files) => listed.files.extend(files.into_iter().filter_map(source)),
            Err(error) => {
                let error =
                    ZoneFileError { file: display(path), at: Position::default(), text: error.to_string() };
                listed.errors.push((path.clone(), error));
            }
        }
    }
    listed.files.sort();
    listed.files.dedup();
    listed
}

fn list_directory(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if path.extension().is_some_and(|extension| extension == "zone") && !hidden && path.is_file() {
            files.push(path);
        }
        if files.len() > FILES_MAX {
            return Err(io::Error::other(format!("more than {FILES_MAX} zone files")));
        }
    }
    Ok(files)
}

impl LoadEvent {
    /// Returns whether the operator must correct something.
    pub fn is_fault(&self) -> bool {
        matches!(self, LoadEvent::Error(_) | LoadEvent::KeptOldZone(..) | LoadEvent::Invalid(..))
    }
}

impl fmt::Display for LoadEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadEvent::Error(error) | LoadEvent::Warning(error) => write!(f, "{error}"),
            LoadEvent::KeptOldZone(file, zone) => {
                write!(f, "{file}: has errors; the zone {zone} is served as it was before")
            }
            LoadEvent::Invalid(file, Some(zone)) => {
                write!(
                    f,
                    "{file}: has errors; queries for names in {zone} get SERVFAIL until they are corrected"
                )
            }
            LoadEvent::Invalid(file, None) => write!(f, "{file}: has errors; it is not served"),
            LoadEvent::Loaded { file, zone } => {
                let (name, serial, records) = (display_name(&zone.name), zone.serial, zone.records);
                write!(f, "{file}: serving the zone {name}, serial {serial}, {records} records")
            }
            LoadEvent::Removed(file, zone) => {
                write!(f, "{file}: was removed; the zone {zone} is no longer served")
            }
        }
    }
}
