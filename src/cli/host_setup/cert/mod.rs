//! `lictor cert`: certificates for the DNS names of services, and the root that their clients trust.

mod certificate;
mod directory;
mod owner;
mod reload;
mod renewal;
mod servers;
mod settings;
mod trust;

use std::path::Path;

use chrono::{DateTime, SecondsFormat};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use self::{
    certificate::{CERTIFICATE_FILE, COMBINED_FILE, Certificate, KEY_FILE},
    directory::{Directory, Locked},
    owner::Owner,
    reload::Steps,
    renewal::Renewal,
    settings::Settings,
};
use super::init::unit;
use crate::{
    client::{Client, WithAgent},
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_error, print_serialized, report, table},
};
use lictor_admission::services::{
    authority::ServiceLabel,
    records::{CERTIFICATES_MAX, CertificateRecord, Records},
};
use lictor_catalog::Secret;

pub use directory::publish;

#[derive(Subcommand)]
pub enum Cert {
    /// Gets a certificate for the names of services, and keeps it current
    #[command(after_help = "Example: lictor cert issue api -reload nginx")]
    Issue(WithAgent<Issue>),
    /// Lists the certificates of this host, with their names and expiry
    List(OutputFormat),
    /// Does the renewals that are due; the unit lictor-cert runs this
    Renew(WithAgent<Foreground>),
    /// Prints the root, for machines and programs with their own trust store
    #[command(after_help = "Example: lictor cert root > lictor.pem")]
    Root(WithAgent<()>),
    /// Adds the root to the trust store of this host, and keeps it current
    #[command(after_help = "Example: lictor cert trust")]
    Trust(WithAgent<Change>),
}

#[derive(Args)]
pub struct Issue {
    /// names of the services; the first one names the directory of the files
    #[arg(required = true)]
    service: Vec<String>,
    /// unit of systemd to reload after each renewal; one that cannot reload needs -command; repeatable
    #[arg(long, value_name = "UNIT")]
    reload: Vec<String>,
    /// line for the shell to run after each renewal
    #[arg(long, value_name = "LINE")]
    command: Option<String>,
    /// USER, USER:GROUP or :GROUP that may read the key (default: only root)
    #[arg(long, value_parser = Owner::parse)]
    owner: Option<Owner>,
    #[command(flatten)]
    change: Change,
}

#[derive(Args)]
pub struct Change {
    /// remove what this command has added
    #[arg(long, conflicts_with = "foreground")]
    undo: bool,
    #[command(flatten)]
    renewal: Foreground,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Args)]
pub struct Foreground {
    /// keep running and renewing, for a host without systemd
    #[arg(long)]
    foreground: bool,
}

/// A certificate in the output.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    name: String,
    names: Vec<String>,
    expires: Option<String>,
    certificate: String,
    key: String,
    combined: String,
    restarts: Vec<String>,
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changed: Option<bool>,
}

impl Cert {
    pub fn run(self) -> Outcome {
        match self {
            Cert::Issue(command) => command.run(issue),
            Cert::List(output) => list(&output),
            Cert::Renew(command) => command.run(renew),
            Cert::Root(command) => command.run(print_root),
            Cert::Trust(command) => command.run(trust),
        }
    }
}

/// Does what `lictor cert trust` does, for `lictor init`. Returns whether that has changed anything.
pub async fn trust_host(client: &Client, config: &Path) -> Result<bool, String> {
    add_trust(client, &Directory::in_config(config), false).await
}

/// Checks that [`remove_all`] may change the directory, before `lictor reset` changes anything.
pub async fn check_removal(config: &Path) -> Result<(), String> {
    let directory = Directory::in_config(config);
    if directory.path().exists() { directory.lock().await.map(drop) } else { Ok(()) }
}

/// Removes the unit, the roots and the certificates, for `lictor reset`.
pub async fn remove_all(config: &Path) -> Result<(), String> {
    let directory = Directory::in_config(config);
    if !directory.path().exists() {
        return Ok(());
    }
    let locked = directory.lock().await?;
    trust::undo(&locked).await?;
    Certificate::all(&locked).iter().try_for_each(Certificate::remove)?;
    report(format!(
        "Removed the trusted roots and the certificates of `lictor cert` in {}.",
        directory.path().display()
    ));
    conclude(locked, false).await.map(drop)
}

async fn issue(client: Client, flags: Issue) -> Outcome {
    let Issue { service, reload, command, owner, change } = flags;
    let services = ServiceLabel::parse_all(&service).context("Error")?;
    let services = Vec::from_iter(services.iter().map(|service| service.as_str().to_string()));
    let name = services[0].clone();
    let directory = Directory::find();
    if change.undo {
        let remove = async |locked: &Locked<'_>| {
            let certificate = Certificate::new(locked, &name);
            certificate.exists().then(|| certificate.remove()).transpose().map(|done| done.is_some())
        };
        let is_changed =
            change.output.with_reports(apply(&directory, false, remove)).await.context("Error")?;
        return print_removal(&change.output, is_changed, &format!("the certificate {name}"));
    }
    if !reload.is_empty() && !unit::has_systemd() {
        return Err(Failure::new("Error: -reload needs systemd; use -command instead"));
    }
    for name in &reload {
        reload::check_unit(name).await.context("Error")?;
    }

    let token = Some(client.token()).filter(|token| !token.is_empty() && !client.has_host_token());
    let token = token.map(|token| Secret(token.into()));
    let restarts = if reload.is_empty() { None } else { Some(Vec::new()) };
    let settings =
        Settings { services, owner: owner.unwrap_or_default(), units: reload, restarts, command, token };
    let get = async |locked: &Locked<'_>| {
        let certificate = Certificate::new(locked, &name);
        if !certificate.exists() && Certificate::all(locked).len() >= CERTIFICATES_MAX {
            return Err(format!(
                "this host has {CERTIFICATES_MAX} certificates already; remove one with -undo"
            ));
        }
        let roots = servers::require_roots(&client).await?;
        let former = certificate.settings().await.unwrap_or_default();
        if former != settings {
            certificate.change(&client, &settings).await?;
            settings.warnings(&former).iter().for_each(print_error);
        }
        certificate.keep_current(&client, Some(&roots), Steps::All).await
    };
    let applied = apply(&directory, change.renewal.foreground, get);
    let is_changed = change.output.with_reports(applied).await.context("Error")?;

    let record = Records::read(directory.path()).certificates.remove(&name).unwrap_or_default();
    let listed = Listed { changed: Some(is_changed), ..Listed::new(&directory, name, record) };
    if change.output.is_json() { print_serialized(&listed) } else { print(listed.text()) }?;
    change.keep_running(&client, &directory).await
}

async fn trust(client: Client, change: Change) -> Outcome {
    let directory = Directory::find();
    if change.undo {
        let is_changed =
            change.output.with_reports(apply(&directory, false, trust::undo)).await.context("Error")?;
        return print_removal(&change.output, is_changed, "the trusted root");
    }
    let added = add_trust(&client, &directory, change.renewal.foreground);
    let is_changed = change.output.with_reports(added).await.context("Error")?;
    if change.output.is_json() {
        print_serialized(&json!({"Changed": is_changed, "File": directory.path().join(trust::ROOTS_FILE)}))?;
    }
    change.keep_running(&client, &directory).await
}

async fn add_trust(client: &Client, directory: &Directory, is_foreground: bool) -> Result<bool, String> {
    let add = async |locked: &Locked<'_>| {
        let roots = servers::require_roots(client).await?;
        let is_changed = trust::keep_current(locked, &roots).await?;
        let file = locked.file(trust::ROOTS_FILE);
        let place = if locked.is_system() {
            "This host trusts the root"
        } else {
            "The trust store is unchanged. The root is"
        };
        report(format!(
            "{place} for names below {}. It is in {}.",
            roots.domains.join(" and "),
            file.display()
        ));
        Ok(is_changed)
    };
    apply(directory, is_foreground, add).await
}

/// Changes the directory, and then starts or stops the renewals, even after an error. Returns whether anything has changed.
async fn apply(
    directory: &Directory,
    is_foreground: bool,
    change: impl AsyncFnOnce(&Locked<'_>) -> Result<bool, String>,
) -> Result<bool, String> {
    let locked = directory.lock().await?;
    let changed = change(&locked).await;
    let concluded = conclude(locked, is_foreground).await;
    Ok(changed? | concluded?)
}

/// Runs the unit exactly if there is something to keep current. Returns whether the unit is new.
async fn conclude(locked: Locked<'_>, is_foreground: bool) -> Result<bool, String> {
    let has_unit = locked.is_system() && unit::has_systemd();
    if !trust::is_enabled(&locked) && Certificate::all(&locked).is_empty() {
        locked.remove()?;
        return if has_unit { unit::remove_renewals().await.map(|()| false) } else { Ok(false) };
    }
    match (is_foreground, has_unit) {
        (true, _) => Ok(false),
        (false, true) => unit::start_renewals().await,
        (false, false) => {
            print_error("No unit renews these files, so keep `lictor cert renew -foreground` running.");
            Ok(false)
        }
    }
}

async fn renew(client: Client, flags: Foreground) -> Outcome {
    let directory = Directory::find();
    let mut renewal = Renewal::new(&client, &directory);
    if flags.foreground {
        return renewal.run().await.context("Error");
    }
    let errors = renewal.round().await;
    if errors.is_empty() { Ok(()) } else { Err(Failure::new(errors.join("\n"))) }
}

async fn print_root(client: Client, (): ()) -> Outcome {
    let roots = servers::require_roots(&client).await.context("Error")?;
    print(roots.check(&[]).context("Error")?.concat().trim_end())
}

fn list(output: &OutputFormat) -> Outcome {
    let directory = Directory::find();
    let Records { certificates, trust } = Records::read(directory.path());
    let all =
        Vec::from_iter(certificates.into_iter().map(|(name, record)| Listed::new(&directory, name, record)));
    if output.is_json() {
        let trust = trust.map(|trust| json!({"Roots": trust.roots, "Error": trust.error}));
        return print_serialized(&json!({"Certificates": all, "Trust": trust}));
    }
    let mut parts = Vec::from_iter(all.iter().map(Listed::text));
    parts.extend(all.is_empty().then(|| "This host has no certificate from `lictor cert issue`.".into()));
    parts.push(match trust {
        Some(trust) => {
            let error = trust.error.map(|error| format!(" The last update has failed: {error}"));
            let place = if directory.is_system() { "This host trusts" } else { "roots.pem has" };
            format!("{place} the root {}.{}", trust.roots.join(" and "), error.unwrap_or_default())
        }
        None => "This host has not run `lictor cert trust`.".into(),
    });
    print(parts.join("\n\n"))
}

fn print_removal(output: &OutputFormat, is_changed: bool, what: &str) -> Outcome {
    match is_changed {
        _ if output.is_json() => print_serialized(&json!({"Changed": is_changed})),
        true => print(format_args!("Removed {what}.")),
        false => print(format_args!("This host does not have {what}.")),
    }
}

impl Change {
    async fn keep_running(&self, client: &Client, directory: &Directory) -> Outcome {
        if !self.renewal.foreground {
            return Ok(());
        }
        self.output.with_reports(Renewal::new(client, directory).run()).await.context("Error")
    }
}

impl Listed {
    fn new(directory: &Directory, name: String, record: CertificateRecord) -> Listed {
        let path = |file: &str| directory.path().join(&name).join(file).display().to_string();
        let end = DateTime::from_timestamp(record.end_secs, 0).filter(|_| !record.serial.is_empty());
        Listed {
            names: record.names,
            expires: end.map(|end| end.to_rfc3339_opts(SecondsFormat::Secs, true)),
            certificate: path(CERTIFICATE_FILE),
            key: path(KEY_FILE),
            combined: path(COMBINED_FILE),
            restarts: record.restarts,
            error: record.error,
            changed: None,
            name,
        }
    }

    fn text(&self) -> String {
        let mut rows = vec![
            format!("Certificate\t{}", self.certificate),
            format!("Key\t{}", self.key),
            format!("Both\t{}", self.combined),
        ];
        rows.extend(self.expires.iter().map(|end| format!("Expires\t{end}")));
        let labels = ["Names"].into_iter().chain(std::iter::repeat(""));
        rows.extend(
            labels.zip(self.names.chunks(2)).map(|(label, pair)| format!("{label}\t{}", pair.join(" "))),
        );
        rows.extend(
            self.restarts
                .iter()
                .map(|unit| format!("Restarts\t{unit} at each renewal, because it cannot reload")),
        );
        rows.extend(self.error.iter().map(|error| format!("Error\t{error}")));
        table(&rows)
    }
}
