//! Runs the scripts in `examples`.

use std::{fs, path::PathBuf};

use super::{Folder, fresh_network, lictor_path, piped, repository, run};

pub fn examples() -> PathBuf {
    repository().join("examples")
}

/// An example with several agents. Its script `cluster` runs with addresses that no other running test uses. The agents
/// are stopped when this is dropped.
pub struct ExampleCluster {
    folder: PathBuf,
    /// The first three numbers of the addresses.
    pub net: String,
    pub data: Folder,
}

impl ExampleCluster {
    pub fn new(example: &str) -> ExampleCluster {
        let net = fresh_network().map(|number| number.to_string()).join(".");
        ExampleCluster { folder: examples().join(example), net, data: Folder::new() }
    }

    pub fn readme(&self) -> String {
        fs::read_to_string(self.folder.join("README.md")).unwrap()
    }

    /// Runs the script. Returns its output, and whether it succeeded.
    pub fn run(&self, words: &[&str]) -> (String, bool) {
        let mut command = piped(self.folder.join("cluster"));
        command.args(words).env("LICTOR", lictor_path());
        let output = run(command.env("LICTOR_NET", &self.net).env("LICTOR_DATA", &*self.data));
        (output.text(), output.is_success())
    }

    /// Returns the logs of all agents.
    pub fn logs(&self) -> String {
        let read = |node| fs::read_to_string(self.data.join(format!("{node}.log"))).unwrap_or_default();
        ["oak", "ash", "elm", "fir"].map(read).join("\n")
    }
}

impl Drop for ExampleCluster {
    fn drop(&mut self) {
        self.run(&["stop"]);
    }
}
