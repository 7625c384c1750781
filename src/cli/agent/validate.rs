//! `lictor validate`: checks configuration files as an agent does at its start.

use clap::Args;

use crate::{
    failure::{Failure, Outcome},
    output::{print, print_error},
};
use lictor_config::{Config, Flags, Format, load};
use lictor_dns::{ZoneFiles, ZoneLoadEvent};

#[derive(Args)]
pub struct Validate {
    /// syntax of all files, whatever their extension: hcl or json
    #[arg(long, value_name = "FORMAT")]
    config_format: Option<String>,
    /// ignore this security setting, such as auto_encrypt; repeatable
    #[arg(long, value_name = "KEY")]
    ignore_security_key: Vec<String>,
    /// print nothing if the configuration is valid
    #[arg(long)]
    quiet: bool,
    /// configuration to check; all paths form one configuration
    #[arg(value_name = "FILE or DIRECTORY")]
    paths: Vec<String>,
}

pub fn validate(arguments: Validate) -> Outcome {
    let Validate { config_format, ignore_security_key, quiet, paths } = arguments;
    if paths.is_empty() {
        return Err(Failure::new("Must specify at least one config file or directory"));
    }
    let format = config_format.as_deref().map(Format::parse).transpose().map_err(Failure::new)?;
    let flags =
        Flags { paths, format, ignored_security: ignore_security_key, validate: true, ..Flags::default() };
    let failed = |reason: String| Failure::new(format!("Config validation failed: {reason}"));
    let config = load(&flags).map_err(|errors| failed(errors.to_string()))?;
    config.warnings.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
    check_zones(&config)?;
    if quiet { Ok(()) } else { print("Configuration is valid!") }
}

/// Reports errors in zone files. An agent would start without these zones.
fn check_zones(config: &Config) -> Outcome {
    let dns = &config.agent.reloadable.dns;
    let mut files = ZoneFiles::default();
    files.configure(dns);
    let reports = files.read(&dns.zones, &dns.domains(), true);
    let warnings = reports.iter().filter(|report| matches!(report, ZoneLoadEvent::Warning(_)));
    warnings.for_each(|warning| print_error(format_args!("Warning: {warning}")));
    let faults = reports.iter().filter(|report| report.is_fault()).map(ToString::to_string);
    let faults: Vec<String> = faults.collect();
    if faults.is_empty() { Ok(()) } else { Err(Failure::new(faults.join("\n"))) }
}
