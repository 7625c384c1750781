//! Flags that the commands for several kinds of objects have in common.

use clap::Args;
use serde_json::Value;

use super::format::Format;

/// Flags of a command that prints an object.
#[derive(Args)]
pub struct WithFormat<T: Args> {
    #[command(flatten)]
    pub flags: T,
    #[command(flatten)]
    pub format: Format,
}

/// Flags of a command that selects an object and changes its fields.
#[derive(Args)]
pub struct Update<S: Args, F: Args> {
    #[command(flatten)]
    pub selected: S,
    /// clear all fields for which no flag is given
    #[arg(long)]
    pub no_merge: bool,
    #[command(flatten)]
    pub fields: F,
    #[command(flatten)]
    pub format: Format,
}

/// Changes the fields of an object for which a flag is given.
pub fn set_fields(object: &mut Value, fields: &[(&str, Option<String>)]) {
    for (key, value) in fields {
        value.iter().for_each(|value| object[*key] = value.as_str().into());
    }
}
