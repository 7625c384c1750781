//! Reads the audit log of an agent.

use std::{fs, path::PathBuf};

use serde_json::Value;

use super::{Folder, wait_for};

/// A folder with the files of one audit log.
pub struct AuditFiles(Folder);

impl AuditFiles {
    pub fn new() -> AuditFiles {
        AuditFiles(Folder::new())
    }

    /// Returns the configuration that writes the log to this folder, with further keys of its block.
    pub fn config(&self, more: &str) -> String {
        format!("lictor {{ audit {{ file = \"{}/\"\n{more} }} }}", self.0.display())
    }

    /// Returns the files, the oldest first.
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut paths: Vec<_> = fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    }

    pub fn text(&self) -> String {
        self.paths().iter().filter_map(|path| fs::read_to_string(path).ok()).collect()
    }

    /// Returns the complete lines. Each must be JSON.
    pub fn lines(&self) -> Vec<Value> {
        let parse = |line: &str| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        self.text().split_inclusive('\n').filter(|line| line.ends_with('\n')).map(parse).collect()
    }

    /// Returns the lines that have all fields of `expected`.
    pub fn find(&self, expected: &Value) -> Vec<Value> {
        let matches =
            |line: &Value| expected.as_object().unwrap().iter().all(|(key, value)| line[key] == *value);
        self.lines().into_iter().filter(matches).collect()
    }

    /// Waits for a line that has all fields of `expected`.
    #[track_caller]
    pub fn wait_for(&self, expected: Value) -> Value {
        let last_lines = || {
            Vec::from_iter(self.text().lines().rev().take(12).map(|line| format!("{line:.600}\n"))).concat()
        };
        wait_for(&format!("the line {expected}"), || self.find(&expected).pop(), last_lines)
    }

    #[track_caller]
    pub fn assert_lacks(&self, secrets: &[&str]) {
        let text = self.text();
        for secret in secrets {
            assert_eq!(text.lines().find(|line| line.contains(secret)), None, "the log contains {secret}");
        }
    }
}
