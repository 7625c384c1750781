//! The file in which `lictor services add` defines one service.

use std::path::{Path, PathBuf};

use crate::{
    client::Client,
    failure::{Failure, ResultExt},
    host_setup::cert::publish,
    output::print_error,
};
use lictor_client::{ClientError, Request, routes::Definitions};
use lictor_io::atomic_file;

/// The first line of such a file.
pub const MARK: &str = "# Written by `lictor services add`, which replaces it; `remove` deletes it. Delete this line before you edit it.";

pub struct ServiceFile {
    pub path: PathBuf,
    /// The content before this command. `None` if the file did not exist.
    former: Option<Vec<u8>>,
}

impl ServiceFile {
    /// Finds the file of a service in the directories of the agent. A new one belongs into the first.
    pub fn find(definitions: &Definitions, name: &str) -> Result<ServiceFile, Failure> {
        let file_name = format!("service-{}.hcl", name.to_lowercase());
        let paths =
            Vec::from_iter(definitions.directories.iter().map(|directory| directory.join(&file_name)));
        let Some(path) = paths.iter().find(|path| path.exists()).or(paths.first()) else {
            return Err(Failure::new(
                "Error: the agent has no configuration directory; start it with -config-dir, or use `lictor services register` and `deregister`",
            ));
        };
        Ok(ServiceFile { former: atomic_file::read(path).context("Error")?, path: path.clone() })
    }

    pub fn exists(&self) -> bool {
        self.former.is_some()
    }

    /// Returns the path, unless the file exists without the mark.
    pub fn own_path(&self) -> Option<&Path> {
        let is_marked =
            self.former.as_ref().is_none_or(|bytes| String::from_utf8_lossy(bytes).contains(MARK));
        is_marked.then_some(&self.path)
    }

    /// Writes the file, or with `None` deletes it, and reloads the agent. After an error, the file is as before.
    pub async fn replace(&self, client: &Client, content: Option<&[u8]>) -> Result<(), Failure> {
        self.write(content).map_err(|error| {
            Failure::new(format!(
                "Error: {error}; run this command as a user who may write there, usually with sudo"
            ))
        })?;
        match reload(client).await {
            Ok(warnings) => {
                warnings.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
                Ok(())
            }
            Err(error) => {
                Err(self.restore(client, &format!("the agent has not reloaded its files: {error}")).await)
            }
        }
    }

    /// Undoes the change, and returns the failure of the command.
    pub async fn restore(&self, client: &Client, reason: &str) -> Failure {
        if let Err(error) = self.write(self.former.as_deref()) {
            return Failure::new(format!("Error: {reason}\nThe former file cannot be restored: {error}"));
        }
        // If another file is the cause, this fails again, and the agent keeps its former services.
        let _result = reload(client).await;
        Failure::new(format!(
            "Error: {reason}\nThe change of {} was undone. Correct the cause, and repeat this command.",
            self.path.display()
        ))
    }

    fn write(&self, content: Option<&[u8]>) -> Result<(), String> {
        match content {
            Some(bytes) => publish(&self.path, bytes).map(drop),
            None => atomic_file::remove(&self.path),
        }
    }
}

/// Returns the warnings of the agent.
async fn reload(client: &Client) -> Result<Vec<String>, ClientError> {
    client.read(Request::put("/v1/agent/reload").with("warnings", "")).await
}
