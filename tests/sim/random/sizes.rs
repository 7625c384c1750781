//! The rule that nothing in an agent keeps growing.

use std::{collections::BTreeMap, fs, path::Path, sync::atomic::Ordering::Relaxed};

use crate::{support::security::ROOT, world::World};

/// The largest size of each kind at any agent: tasks, sockets, files, and all gauges that count something.
#[derive(Debug)]
pub struct Sizes(BTreeMap<String, f64>);

/// Parts of the names of gauges that do not count the entries of a queue or table, or that describe the whole process.
const NO_SIZES: [&str; 12] = [
    "process_",
    "runtime",
    "index",
    "Index",
    "_term",
    "second",
    "expiry",
    "bytes",
    "serial",
    "LogAge",
    "backup_age",
    "Duration",
];

impl Sizes {
    pub fn read(world: &World) -> Sizes {
        let mut sizes = Sizes(BTreeMap::new());
        for host in &world.hosts {
            let program = &host.process.as_ref().expect("all agents run").program;
            sizes.add("tasks", program.tasks() as f64);
            sizes.add("sockets", program.sockets.load(Relaxed) as f64);
            sizes.add("files", files(&host.data()) as f64);
            let metrics = host.api.send_as(ROOT, "GET", "/v1/agent/metrics?format=prometheus", b"").unwrap();
            let mut gauge = None;
            for line in str::from_utf8(&metrics).unwrap().lines() {
                if let Some(kind) = line.strip_prefix("# TYPE ") {
                    gauge = kind
                        .strip_suffix(" gauge")
                        .filter(|name| !NO_SIZES.iter().any(|part| name.contains(part)));
                } else if let Some((name, value)) =
                    line.rsplit_once(' ').filter(|_| gauge.is_some() && !line.starts_with('#'))
                {
                    sizes.add(name, value.parse().unwrap());
                }
            }
        }
        sizes
    }

    /// Checks that no size has grown by more than `share` of its earlier value, plus `count`.
    pub fn check_growth(&self, earlier: &Sizes, share: f64, count: f64, is_checked: impl Fn(&str) -> bool) {
        self.find_growth(earlier, share, count, is_checked).unwrap();
    }

    /// Like [`Sizes::check_growth`], but returns the first size that has grown as an error.
    pub fn find_growth(
        &self,
        earlier: &Sizes,
        share: f64,
        count: f64,
        is_checked: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        for (name, size) in self.0.iter().filter(|(name, _)| is_checked(name)) {
            let before = earlier.0.get(name).copied().unwrap_or(0.0);
            if *size > before * (1.0 + share) + count {
                return Err(format!("{name} has grown from {before} to {size}"));
            }
        }
        Ok(())
    }

    fn add(&mut self, name: &str, size: f64) {
        let largest = self.0.entry(name.into()).or_default();
        *largest = largest.max(size);
    }
}

fn files(folder: &Path) -> usize {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| 1 + files(&entry.path())).sum()
}
