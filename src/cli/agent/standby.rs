//! Holds an invited agent back until it has chosen its first address, or while it is a refused copy. It has no HTTP API
//! then, so commands read the reason from a file.

use std::{net::IpAddr, path::Path, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    address::{AddressWatch, BOOT_DELAY_MAX},
    last_config::StartConfig,
    notify,
};
use crate::{
    failure::Failure,
    host_setup::init::{layout::STANDBY_FILE, servers::Servers},
};
use lictor_admission::host::validity::{COPY_FILE, RefusedCopy};
use lictor_agent::Activation;
use lictor_cluster::REPORT_INTERVAL;
use lictor_config::{Config, Flags, file_states, load};
use lictor_io::{
    atomic_file,
    host::{Signal, Signals},
    net::tls::AuthorityFiles,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the agent may start, and puts the address that it has chosen into the flags. Returns the configuration
/// to start with, or `None` if a signal ends the process.
///
/// An agent whose address is missing starts without it, because the unit of a tunnel may wait for this agent.
pub async fn wait(
    flags: &mut Flags,
    mut config: Config,
    data_dir: &Path,
    signals: &mut Signals,
    sockets: &mut Activation,
) -> Result<Option<StartConfig>, Failure> {
    let mut address = AddressWatch::new(&config, data_dir);
    let mut shown = String::new();
    let mut next_report = Instant::now();
    let mut delays_boot_until = Some(Instant::now() + BOOT_DELAY_MAX);
    let ready = loop {
        let reason = match (address.find(), read_refusal(&config, data_dir).map_err(Failure::new)?) {
            (Ok(chosen), None) => break Some((chosen, None)),
            (Err(reason), None) if address.last().is_some() => break Some((address.last(), Some(reason))),
            (Err(reason), _) => format!("the agent waits for an address: {reason}"),
            (Ok(chosen), Some(copy)) => {
                delays_boot_until = delays_boot_until.map(|_| Instant::now());
                let own = chosen.unwrap_or(config.advertise);
                if Instant::now() >= next_report {
                    let servers =
                        Servers::new(&config, data_dir, copy.servers.clone()).map_err(Failure::new)?;
                    servers.validity(own, true).await;
                    next_report = Instant::now() + REPORT_INTERVAL;
                }
                describe_copy(&config.node_name, own, &copy, data_dir)
            }
        };
        if reason != shown {
            tracing::warn!("{reason}");
            // The log has the reason, too.
            let _is_shown = atomic_file::write(&data_dir.join(STANDBY_FILE), reason.as_bytes());
            notify::status(&reason);
            shown = reason;
        }
        sockets.close_kept();
        if delays_boot_until.take_if(|until| *until <= Instant::now()).is_some() {
            notify::ready();
        }

        notify::alive();
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            signal = signals.next() => if signal != Signal::Hangup { break None },
        }
        // An operator may have deleted `bind_addr`.
        if file_states(flags) != config.files
            && let Ok(changed) = load(flags)
        {
            address = AddressWatch::new(&changed, data_dir);
            config = changed;
        }
    };

    // Commands read the file only while no agent responds.
    let _is_gone = atomic_file::remove(&data_dir.join(STANDBY_FILE));
    let Some((own_address, absence)) = ready else { return Ok(None) };
    if let Some(reason) = &absence {
        tracing::warn!("the agent serves only this host until it has its address: {reason}");
        notify::status(&format!("the agent waits for an address: {reason}"));
    } else if !shown.is_empty() || flags.lacks_address {
        notify::status("");
    }
    flags.own_address = own_address;
    flags.lacks_address = absence.is_some();
    StartConfig::load(flags).map(Some)
}

fn read_refusal(config: &Config, data_dir: &Path) -> Result<Option<RefusedCopy>, String> {
    match &config.agent.reloadable.tls.internal_rpc.authorities {
        Some(AuthorityFiles::File(path)) => RefusedCopy::recall(data_dir, &path.with_file_name("known")),
        _ => RefusedCopy::read(data_dir),
    }
}

fn describe_copy(node: &str, own: IpAddr, copy: &RefusedCopy, data_dir: &Path) -> String {
    format!(
        "the servers refuse this agent at {own}, because it runs on a copy of the disk of {node} at {}; run `sudo lictor reset`, or in a container empty its data directory, and invite this host with another name. If the other one is gone for good, delete {} instead",
        copy.original,
        data_dir.join(COPY_FILE).display()
    )
}
