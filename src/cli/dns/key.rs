//! `lictor dns key`: creates the keys that sign DNS responses, and prints their DS records.

use std::{fs, path::Path};

use clap::{Args, Subcommand};

use crate::{
    failure::{Failure, Outcome, ResultExt},
    output::print,
    tls::create,
};
use lictor_config::read_key;
use lictor_dns::{PrivateKey, PublicKey};
use lictor_io::net::reason;

#[derive(Subcommand)]
pub enum DnsKey {
    /// Writes a new private key, and its public key to a file with the extension .pub
    #[command(after_help = "Example: lictor dns key create a.pem")]
    Create(Create),
    /// Prints the DS record of a key, for the parent zone or as a trust anchor
    #[command(after_help = "Example: lictor dns key show -zone=sd.corp.example a.pub")]
    Show(Show),
}

#[derive(Args)]
pub struct Create {
    /// file for the private key; it must not exist
    #[arg(value_name = "FILE")]
    file: Option<String>,
}

#[derive(Args)]
pub struct Show {
    /// name of the signed zone: the domain, or DATACENTER.DOMAIN if each datacenter is a zone
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// file with the public or the private key
    #[arg(value_name = "FILE")]
    file: Option<String>,
}

impl DnsKey {
    pub fn run(self) -> Outcome {
        let no_file = || Failure::usage("A file is required, such as a.pem");
        let no_zone = || Failure::usage("The -zone flag is required, because the DS record depends on it");
        match self {
            DnsKey::Create(Create { file }) => create_key(&file.ok_or_else(no_file)?),
            DnsKey::Show(Show { zone, file }) => show(&zone.ok_or_else(no_zone)?, &file.ok_or_else(no_file)?),
        }
    }
}

/// Writes both files, or none. Only this user can read the private key.
fn create_key(file: &str) -> Outcome {
    let (private, public) = (Path::new(file), &*Path::new(file).with_extension("pub"));
    if private == public {
        return Err(Failure::new(format!("FILE: found {file:?}; expected a name such as a.pem, not *.pub")));
    }
    let text = PrivateKey::generate_pem().context("Error creating the key")?;
    let key = PrivateKey::parse(text.as_bytes()).context("Error creating the key")?.public();
    let write = |file: &Path, text: &str, mode| {
        let written = create(file, text.as_bytes(), mode);
        written.map_err(|error| Failure::new(format!("Error writing {}: {}", file.display(), reason(&error))))
    };
    write(private, &text, 0o600)?;
    write(public, &key.pem(), 0o666).inspect_err(|_| drop(fs::remove_file(private)))?;
    print(format_args!("==> Saved {file}\n==> Saved {}", public.display()))
}

fn show(zone: &str, file: &str) -> Outcome {
    let key = read_key(file, PublicKey::parse).context("Error reading the key")?;
    let invalid = || Failure::new(format!("-zone: found {zone:?}; expected a name such as sd.corp.example"));
    print(key.ds_record(zone).ok_or_else(invalid)?)
}
