//! `lictor validate`: checks configuration files as an agent does at its start.

use std::{fs, os::unix::fs::MetadataExt};

use clap::Args;
use rustix::process::geteuid;

use crate::{
    failure::{Failure, Outcome},
    init::{
        at_start,
        layout::{Layout, SYSTEM_CONFIG},
        user::{self, User},
    },
    output::{print, print_error},
};
use lictor_config::{Config, Flags, Format, load};
use lictor_dns::{ZoneFiles, ZoneLoadEvent};
use lictor_io::net::tls::Loaded;

#[derive(Args)]
pub struct Validate {
    /// syntax of all files, whatever their extension: hcl or json
    #[arg(long, value_name = "FORMAT")]
    config_format: Option<String>,
    /// ignore this security setting, such as auto_encrypt; repeatable
    #[arg(long, value_name = "KEY")]
    ignore_security_key: Vec<String>,
    /// for ExecReload: also load the certificates, and fail with code 2, because the unit takes 1 for success
    #[arg(long)]
    for_unit: bool,
    /// print nothing if the configuration is valid
    #[arg(long)]
    quiet: bool,
    /// configuration to check; all paths form one configuration (default: that of `lictor init`)
    #[arg(value_name = "FILE or DIRECTORY")]
    paths: Vec<String>,
}

pub fn validate(arguments: Validate) -> Outcome {
    let code = if arguments.for_unit { 2 } else { 1 };
    check(arguments).map_err(|failure| Failure { code, ..failure })
}

fn check(arguments: Validate) -> Outcome {
    let Validate { config_format, ignore_security_key, for_unit, quiet, mut paths } = arguments;
    if paths.is_empty() {
        paths.extend(Layout::find().map(|(layout, _)| layout.config.display().to_string()));
    }
    if paths.is_empty() {
        return Err(Failure::new("Must specify at least one config file or directory"));
    }
    let format = config_format.as_deref().map(Format::parse).transpose().map_err(Failure::new)?;
    let mut flags =
        Flags { paths, format, ignored_security: ignore_security_key, validate: true, ..Flags::default() };
    let failed = |reason: String| Failure::new(format!("Config validation failed: {reason}"));
    let mut config = load(&flags);
    if config.is_err()
        && let Some(joined) = at_start::load_before_join(&flags).as_ref().and_then(at_start::joined_directory)
    {
        flags.paths.insert(0, joined.display().to_string());
        config = load(&flags);
    }
    let config = config.map_err(|errors| failed(errors.to_string()))?;
    config.warnings.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
    check_zones(&config, true)?;
    let has_certificates = match Loaded::load(&config.agent.reloadable.tls) {
        Err(error) if for_unit => return Err(failed(error)),
        loaded => loaded.is_ok(),
    };
    if let Some(user) = agents_user(&flags, &config) {
        check_as(user, &flags, has_certificates).map_err(|reason| {
            failed(format!("the agent runs as the user {}, which cannot read a file:\n{reason}", user::NAME))
        })?;
    }
    if quiet { Ok(()) } else { print("Configuration is valid!") }
}

/// Returns the user of the unit, if root checks the files of that unit. An agent whose data belongs to another user does
/// not run as that one.
fn agents_user(flags: &Flags, config: &Config) -> Option<User> {
    let is_of_unit = |path: &String| fs::canonicalize(path).is_ok_and(|path| path.starts_with(SYSTEM_CONFIG));
    let user = User::find().filter(|_| geteuid().is_root() && flags.paths.iter().all(is_of_unit))?;
    let owner = config.data_dir.as_ref().and_then(|path| Some(fs::metadata(path).ok()?.uid()));
    owner.is_none_or(|owner| owner == user.id).then_some(user)
}

/// Reads all files again with the rights of a user. Root's rights are gone afterwards.
fn check_as(user: User, flags: &Flags, has_certificates: bool) -> Result<(), String> {
    user.enter().map_err(|error| format!("cannot change to that user: {error}"))?;
    let config = load(flags).map_err(|errors| errors.to_string())?;
    check_zones(&config, false).map_err(|failure| failure.text)?;
    if has_certificates { Loaded::load(&config.agent.reloadable.tls).map(drop) } else { Ok(()) }
}

/// Reports errors in zone files. An agent would start without these zones.
fn check_zones(config: &Config, shows_warnings: bool) -> Outcome {
    let dns = &config.agent.reloadable.dns;
    let mut files = ZoneFiles::default();
    files.configure(dns);
    let reports = files.read(&dns.zones, &dns.domains(), true);
    let warnings =
        reports.iter().filter(|report| shows_warnings && matches!(report, ZoneLoadEvent::Warning(_)));
    warnings.for_each(|warning| print_error(format_args!("Warning: {warning}")));
    let faults = reports.iter().filter(|report| report.is_fault()).map(ToString::to_string);
    let faults: Vec<String> = faults.collect();
    if faults.is_empty() { Ok(()) } else { Err(Failure::new(faults.join("\n"))) }
}
