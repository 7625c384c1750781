//! `lictor snapshot recover`: brings back only some keys, a config entry or a prepared query from a snapshot.
//!
//! The command reads the file itself and uses ordinary writes. So it needs only the rights for these, and works with
//! servers of any version.

mod decision;
mod keys;
mod objects;
mod source;

use std::path::Path;

use clap::Args;

use self::{decision::Mode, source::Source};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
};
use lictor_catalog::config_entry::EntryKind;

#[derive(Args)]
pub struct Recover {
    /// bring back the keys that start with this prefix; / selects all keys
    #[arg(long)]
    prefix: Option<String>,
    /// bring back this config entry, such as service-resolver/web
    #[arg(long, value_name = "KIND/NAME")]
    config: Option<String>,
    /// bring back the prepared query with this name or ID
    #[arg(long, value_name = "NAME")]
    query: Option<String>,
    /// also replace what exists with another value; locked keys never change
    #[arg(long)]
    overwrite: bool,
    /// print what would be written, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// path of a snapshot of lictor or of Consul
    #[arg(value_name = "FILE")]
    file: Option<String>,
}

pub async fn recover(client: Client, arguments: Recover) -> Outcome {
    let Recover { prefix, config, query, overwrite, dry_run, file } = arguments;
    let file = file.filter(is_set).ok_or_else(|| Failure::new("Missing FILE argument"))?;
    let file = Path::new(&file);
    let mode = Mode { overwrites: overwrite, is_dry_run: dry_run };
    match (prefix.as_deref(), config.as_deref(), query.as_deref()) {
        (Some(""), None, None) => Err(Failure::new("-prefix is empty; for all keys, use -prefix=/")),
        (Some(prefix), None, None) => {
            let prefix = prefix.strip_prefix('/').unwrap_or(prefix);
            keys::recover(&client, Source::open(file, prefix)?, prefix, mode).await
        }
        (None, Some(entry), None) => {
            let invalid = || {
                Failure::new(format!(
                    "-config is {entry:?}; expected KIND/NAME, such as service-resolver/web"
                ))
            };
            let (kind, name) = entry.split_once('/').ok_or_else(invalid)?;
            let kind = EntryKind::parse(kind).context("Error in -config")?;
            objects::recover_entry(&client, &Source::open(file, "")?, kind, name, mode).await
        }
        (None, None, Some("")) => Err(Failure::new("-query is empty; expected a name or an ID")),
        (None, None, Some(name)) => {
            objects::recover_query(&client, &Source::open(file, "")?, name, mode).await
        }
        _ => Err(Failure::new("Give exactly one of -prefix, -config and -query")),
    }
}
