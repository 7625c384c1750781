//! `lictor validate`: checks configuration files as an agent does at its start.

use std::{fs, os::unix::fs::MetadataExt};

use clap::Args;
use rustix::process::geteuid;
use serde::Serialize;

use super::{joined_as, last_config::StartConfig};
use crate::{
    failure::{Failure, Outcome},
    host_setup::init::{
        at_start,
        layout::{Layout, SYSTEM_CONFIG},
        secrets_file,
        user::{self, User},
    },
    output::{OutputFormat, print, print_error, print_serialized},
};
use lictor_agent::sockets::port_conflict;
use lictor_config::{Config, Flags, Format, load};
use lictor_dns::{ZoneFiles, ZoneLoadEvent};
use lictor_io::net::tls::Loaded;

#[derive(Args)]
pub struct Validate {
    /// syntax of all files, whatever their extension: hcl or json
    #[arg(long, value_name = "FORMAT")]
    config_format: Option<String>,
    /// ignore this security setting, such as auto_config; repeatable
    #[arg(long, value_name = "KEY")]
    ignore_security_key: Vec<String>,
    /// accept an agent that is open to other hosts, because it is started with -insecure
    #[arg(long)]
    insecure: bool,
    /// for ExecReload: also load the certificates, and fail with code 2, because the unit takes 1 for success
    #[arg(long)]
    for_unit: bool,
    /// print nothing if the configuration is valid
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    output: OutputFormat,
    /// configuration to check; all paths form one configuration (default: that of `lictor init`)
    #[arg(value_name = "FILE or DIRECTORY")]
    paths: Vec<String>,
}

/// The output of `-format json`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ValidationReport<'a> {
    valid: bool,
    errors: Vec<&'a str>,
    warnings: Vec<String>,
}

const FAILED: &str = "Config validation failed: ";

pub fn validate(arguments: Validate) -> Outcome {
    let code = if arguments.for_unit { 2 } else { 1 };
    let mut warnings = Vec::new();
    let outcome = check(&arguments, &mut warnings);
    if arguments.output.is_json() {
        let errors = outcome.as_ref().err().map_or("", |failure| failure.text.trim_start_matches(FAILED));
        print_serialized(&ValidationReport {
            valid: outcome.is_ok(),
            errors: errors.lines().collect(),
            warnings,
        })?;
        return outcome.map_err(|_| Failure::silent(code));
    }
    warnings.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
    outcome.map_err(|failure| Failure { code, ..failure })?;
    if arguments.quiet { Ok(()) } else { print("Configuration is valid!") }
}

fn check(arguments: &Validate, warnings: &mut Vec<String>) -> Outcome {
    let Validate { config_format, ignore_security_key, for_unit, .. } = arguments;
    let mut paths = arguments.paths.clone();
    if paths.is_empty() {
        let directory = Layout::find().map(|(layout, _)| {
            // The unit reads its own directory even if its agent has joined by itself.
            let system = Layout::of_system();
            if layout.data == system.data && system.config.exists() { system.config } else { layout.config }
        });
        paths.extend(directory.map(|directory| directory.display().to_string()));
    }
    if paths.is_empty() {
        return Err(Failure::new("Must specify at least one config file or directory"));
    }
    let format = config_format.as_deref().map(Format::parse).transpose().map_err(Failure::new)?;
    let mut flags = Flags {
        paths,
        format,
        ignored_security: ignore_security_key.clone(),
        // The command line of the unit may have the flag.
        insecure: arguments.insecure || *for_unit,
        validate: true,
        ..Flags::default()
    };
    let failed = |reason: String| Failure::new(format!("{FAILED}{reason}"));
    let is_of_unit = is_of_unit(&flags);
    let mut config = load(&flags);
    let joined_in_unit = || Layout::of_system().joined_by_agent().filter(|_| is_of_unit);
    if config.is_err()
        && let Some(joined) = at_start::load_before_join(&flags)
            .as_ref()
            .map_or_else(joined_in_unit, at_start::joined_directory)
    {
        at_start::add_join(&mut flags, &joined);
        config = load(&flags);
    }
    let config = config.map_err(|errors| failed(errors.to_string()))?;
    warnings.extend(warnings_of(&config));
    // The unit may pass a token in another way, so this fails only if the same files have had one.
    if let Err(error) = secrets_file::check_token(&config)
        && *for_unit
        && StartConfig::load(&flags).is_ok_and(|start| start.is_copy)
    {
        return Err(failed(error.to_string()));
    }
    check_zones(&config, warnings)?;
    // Other files may be meant for another host, or for the time after Consul has stopped. A reload opens no port.
    let is_own = is_of_unit && config.agent.reloadable.tls.auto_encrypt.is_invited;
    match find_port_conflict(&config, is_own) {
        Some(conflict) if is_own && !for_unit => return Err(failed(conflict)),
        conflict => warnings.extend(conflict),
    }
    let has_certificates = match Loaded::load(&config.agent.reloadable.tls) {
        Err(error) if *for_unit => return Err(failed(error)),
        loaded => loaded.is_ok(),
    };
    if let Some(user) = agents_user(&config).filter(|_| is_of_unit) {
        check_as(user, &flags, has_certificates).map_err(|reason| {
            failed(format!("the agent runs as the user {}, which cannot read a file:\n{reason}", user::NAME))
        })?;
    }
    Ok(())
}

/// Returns the warnings of a configuration, including those that depend on what an invited host has stored.
pub(super) fn warnings_of(config: &Config) -> Vec<String> {
    let mut warnings = config.warnings.clone();
    warnings.extend(secrets_file::check_token(config).err().map(|error| error.to_string()));
    warnings.extend(joined_as::warnings(config));
    warnings
}

/// Returns why the agent could not open a port on this host. Only for the host's own agent are other ports than 53 checked.
fn find_port_conflict(config: &Config, is_own: bool) -> Option<String> {
    let agent = &config.agent;
    let all =
        [&agent.dns_addrs, &agent.dns_tls_addrs, &agent.http_addrs, &agent.https_addrs].into_iter().flatten();
    let conflict = all
        .filter(|address| is_own || address.port() == 53)
        .find_map(|address| port_conflict::predict(*address))?;
    Some(format!("the agent will not start on this host, because {conflict}"))
}

fn is_of_unit(flags: &Flags) -> bool {
    flags.paths.iter().all(|path| fs::canonicalize(path).is_ok_and(|path| path.starts_with(SYSTEM_CONFIG)))
}

/// Returns the user of the unit, if root checks the files of that unit. An agent whose data belongs to another user does
/// not run as that one.
fn agents_user(config: &Config) -> Option<User> {
    let user = User::find().filter(|_| geteuid().is_root())?;
    let owner = config.data_dir.as_ref().and_then(|path| Some(fs::metadata(path).ok()?.uid()));
    owner.is_none_or(|owner| owner == user.id).then_some(user)
}

/// Reads all files again with the rights of a user. Root's rights are gone afterwards.
fn check_as(user: User, flags: &Flags, has_certificates: bool) -> Result<(), String> {
    user.enter().map_err(|error| format!("cannot change to that user: {error}"))?;
    let config = load(flags).map_err(|errors| errors.to_string())?;
    check_zones(&config, &mut Vec::new()).map_err(|failure| failure.text)?;
    if has_certificates { Loaded::load(&config.agent.reloadable.tls).map(drop) } else { Ok(()) }
}

/// Reports errors in zone files. An agent would start without these zones.
fn check_zones(config: &Config, warnings: &mut Vec<String>) -> Outcome {
    let dns = &config.agent.reloadable.dns;
    let mut files = ZoneFiles::default();
    files.configure(dns);
    let reports = files.read(&dns.zones, &dns.domains(), true);
    let of_zones = reports.iter().filter(|report| matches!(report, ZoneLoadEvent::Warning(_)));
    warnings.extend(of_zones.map(ToString::to_string));
    let faults = reports.iter().filter(|report| report.is_fault()).map(ToString::to_string);
    let faults: Vec<String> = faults.collect();
    if faults.is_empty() { Ok(()) } else { Err(Failure::new(faults.join("\n"))) }
}
