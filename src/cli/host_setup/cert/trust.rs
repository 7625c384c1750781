//! Keeps the roots in `roots.pem` and in the trust store of the system.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use super::directory::{Locked, publish, publish_json};
use crate::host_setup::init::unit;
use lictor_admission::services::{
    ownership::check_trust,
    records::{TRUST_FILE, TrustRecord},
    roots::{Roots, id_of},
};
use lictor_io::atomic_file::{self, read_json};

/// The directory with the added roots of a system, and the command that applies it.
struct Store {
    directory: &'static str,
    command: &'static str,
}

pub const ROOTS_FILE: &str = "roots.pem";
/// The stores of Debian and of Red Hat, and of their relatives.
const STORES: [Store; 2] = [
    Store { directory: "/usr/local/share/ca-certificates", command: "/usr/sbin/update-ca-certificates" },
    Store { directory: "/etc/pki/ca-trust/source/anchors", command: "/usr/bin/update-ca-trust" },
];
/// Prefix of lictor's files in a trust store.
const PREFIX: &str = "lictor-services-";
const DEBIAN_SETTINGS: &str = "/etc/ca-certificates.conf";
const DEBIAN_LINKS: &str = "/etc/ssl/certs";

pub fn is_enabled(directory: &Locked) -> bool {
    directory.file(TRUST_FILE).exists()
}

/// Makes the host trust exactly the current roots. Returns whether that has changed anything.
pub async fn keep_current(directory: &Locked<'_>, roots: &Roots) -> Result<bool, String> {
    let path = directory.file(TRUST_FILE);
    check_trust(&path).map_err(|error| error.to_string())?;
    let former: Option<TrustRecord> = read_json(&path)
        .map_err(|error| format!("{error}; run `lictor cert trust -undo`, and then `lictor cert trust`"))?;
    let result = update(directory, roots, former.as_ref()).await;
    match (result, former) {
        (Ok((record, is_changed)), _) => Ok(publish_json(&path, &record)? || is_changed),
        (Err(error), None) => {
            let _may_fail_too = undo(directory).await;
            Err(error)
        }
        (Err(error), Some(former)) => {
            let _has_space = publish_json(&path, &TrustRecord { error: Some(error.clone()), ..former });
            Err(error)
        }
    }
}

/// Removes the roots, even those of an interrupted command. Returns whether there were any.
pub async fn undo(directory: &Locked<'_>) -> Result<bool, String> {
    let mut is_changed = is_enabled(directory);
    if let Some(store) = Store::find().filter(|_| directory.is_system()) {
        is_changed |= store.set(&BTreeMap::new(), is_changed).await?;
    }
    [ROOTS_FILE, TRUST_FILE].iter().try_for_each(|name| atomic_file::remove(&directory.file(name)))?;
    Ok(is_changed)
}

async fn update(
    directory: &Locked<'_>,
    roots: &Roots,
    former: Option<&TrustRecord>,
) -> Result<(TrustRecord, bool), String> {
    let known = former.map_or(&[][..], |former| &former.roots);
    let certificates = roots.check(known).map_err(|error| error.to_string())?;
    if known.is_empty() {
        directory.check_domains(&roots.domains)?;
    }
    let accepted = &roots.roots[..certificates.len()];
    let record = TrustRecord {
        roots: accepted.iter().map(id_of).collect(),
        rotation: accepted.last().map_or(0, |oldest| oldest.rotation),
        error: None,
    };
    let mut is_changed = false;
    if directory.is_system() {
        let store = Store::find().ok_or(
            "found no trust store; install the package ca-certificates, or give programs the output of `lictor cert root`",
        )?;
        let names = record.roots.iter().map(|id| format!("{PREFIX}{id}"));
        is_changed = store.set(&names.zip(certificates.clone()).collect(), former != Some(&record)).await?;
    }
    is_changed |= publish(&directory.file(ROOTS_FILE), certificates.concat().as_bytes())?;
    Ok((record, is_changed))
}

impl Store {
    fn find() -> Option<&'static Store> {
        STORES.iter().find(|store| Path::new(store.command).exists() && Path::new(store.directory).is_dir())
    }

    /// Gives the store exactly these roots of lictor, by their names. With `is_due`, it runs the command even if no file changes.
    async fn set(&self, roots: &BTreeMap<String, String>, mut is_due: bool) -> Result<bool, String> {
        let file = |name: &str| PathBuf::from(format!("{}/{name}.crt", self.directory));
        for (name, certificate) in roots {
            is_due |= publish(&file(name), certificate.as_bytes())?;
        }
        let mut dropped = [self.directory, DEBIAN_LINKS].map(own_names).concat();
        dropped.retain(|name| !roots.contains_key(name));
        dropped.iter().try_for_each(|name| atomic_file::remove(&file(name)))?;
        if dropped.is_empty() && !is_due {
            return Ok(false);
        }

        // Debian removes a root from Java's keystore only if ca-certificates.conf disables it. `--fresh` would briefly empty the store.
        let Some(mut settings) =
            atomic_file::read(Path::new(DEBIAN_SETTINGS))?.filter(|_| !dropped.is_empty())
        else {
            return unit::run(self.command, &[]).await.map(|_| true);
        };
        settings.extend(dropped.iter().flat_map(|name| format!("\n!{name}.crt\n").into_bytes()));
        let temporary = format!("{DEBIAN_SETTINGS}.lictor");
        atomic_file::write(Path::new(&temporary), &settings)?;
        let result = unit::run(self.command, &["--certsconf", &temporary]).await;
        atomic_file::remove(Path::new(&temporary)).and(result).map(|_| true)
    }
}

/// Returns the names of lictor's files in a directory, without their extensions.
fn own_names(directory: &str) -> Vec<String> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let names = paths.filter_map(|path| Some(path.file_stem()?.to_str()?.to_string()));
    names.filter(|name| name.starts_with(PREFIX)).collect()
}
