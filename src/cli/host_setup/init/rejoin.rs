//! `lictor rejoin`: moves this host to the servers that root names, whichever ones it has followed or refused before.

use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt, path::Path};

use clap::Args;
use tokio::time::{Instant, timeout};

use super::{
    health,
    layout::{
        AUTHORITY, HOST_KEY, Layout, SYSTEM_DATA, is_in_data_dir, moved_primary, read_data, stored_secrets,
    },
    permissions,
    servers::{connector, own_client},
    unit,
    user::User,
};
use crate::{
    client::block_on,
    failure::{Failure, Outcome},
    output::report,
};
use lictor_admission::host::{
    HostKey, KEY_FILE, Stored,
    rejoin::{Mover, Order, Primary, RejoinError},
};
use lictor_client::Request;
use lictor_cluster::{join::JoinAddress, node::data_dir::REJOIN_FILE};
use lictor_config::{Config, load, parse_flags};
use lictor_io::atomic_file::{self, with_path};
use lictor_rpc::{ConnectError, Wait};

#[derive(Args)]
pub struct Rejoin {
    /// also move a server of another set, which then sets its catalog aside
    #[arg(long)]
    force: bool,
    /// address or name of one of the servers, such as 10.0.0.1 or 10.0.0.1:8300
    address: String,
}

pub fn rejoin(flags: Rejoin) -> Outcome {
    block_on(Box::pin(async { run(flags).await.map_err(|text| Failure::new(format!("Error: {text}"))) }))
}

async fn run(flags: Rejoin) -> Result<(), String> {
    let (mut layout, _) = Layout::find()
        .ok_or("found no files of `lictor init` that this user may read; use sudo, or set LICTOR_DIR")?;
    let has_unit = layout.data == Path::new(SYSTEM_DATA) && unit::has_systemd();
    let config = load_config(&layout)?;
    layout.data = config.data_dir.clone().unwrap_or(layout.data);

    // Nothing changes before the server has accepted this host.
    let order = find_order(&layout, &config, &flags.address)
        .await
        .map_err(|error| format!("{error}\nNothing was changed."))?;
    if config.server && order.changes_set && !flags.force {
        return Err(format!(
            "{} belongs to another set of servers than this one. With -force, this server sets its catalog aside, and gets theirs",
            order.server.ip()
        ));
    }
    let path = layout.data.join(REJOIN_FILE);
    let directory = fs::metadata(&layout.data).map_err(with_path(&layout.data))?;
    atomic_file::write_json(&path, &order)?;
    permissions::make_secret(&path, Some(User { id: directory.uid(), group: directory.gid() }))?;

    // The former members would otherwise keep contacting this host.
    let agent = own_client(&layout, &config)?;
    if order.changes_set {
        let _may_be_stopped = agent.send(Request::put("/v1/agent/leave").deadline(2 * Wait::HELD.0)).await;
    }
    if !has_unit {
        report(format!("Start the agent again. It then follows the servers of {}.", order.server.ip()));
        return Ok(());
    }
    unit::restart().await?;
    // The host may have another token now.
    let agent = own_client(&layout, &config)?;
    health::wait_until_healthy(&agent, &layout, &config, Instant::now()).await?;
    report(format!(
        "{} follows the servers of {}, and is a healthy member.",
        config.node_name,
        order.server.ip()
    ));
    Ok(())
}

fn load_config(layout: &Layout) -> Result<Config, String> {
    if !is_in_data_dir(&layout.config) {
        return layout.load();
    }
    // An agent that has joined by itself has its data directory in its flags.
    let arguments =
        [format!("-config-dir={}", layout.config.display()), format!("-data-dir={}", layout.data.display())];
    load(&parse_flags(&arguments).map_err(|error| error.to_string())?).map_err(|errors| errors.to_string())
}

/// Asks each server with this address, until one sends the secrets of this host.
async fn find_order(layout: &Layout, config: &Config, address: &str) -> Result<Order, String> {
    let named = address.parse::<JoinAddress>().map_err(|error| format!("{address}: {error}"))?;
    let key = atomic_file::read(&layout.file(HOST_KEY))?.or_else(|| read_data(&layout.data, KEY_FILE));
    let key = key.ok_or_else(|| format!("{} is missing", layout.file(HOST_KEY).display()))?;
    let configured = &*config.agent.mesh.primary_datacenter;
    let name = moved_primary(&layout.data).unwrap_or_else(|| configured.into());
    // After a move, `retry_join_wan` leads to the former primary datacenter, which this host does not leave.
    let joins = config.agent.wan_pool.joining.addresses.iter().filter(|_| name == configured);
    let primary = Primary { name: name.as_str().into(), joins: joins.filter_map(JoinAddress::ip).collect() };
    let mover = Mover {
        primary: (config.server && *primary.name != *config.datacenter).then_some(primary),
        datacenter: config.datacenter.as_str().into(),
        node: config.node_name.as_str().into(),
        key: HostKey::parse(String::from_utf8_lossy(&key).into())?,
        stored: stored_secrets(&layout.data),
        data_dir: &layout.data,
        joins: config.agent.pool.joining.addresses.iter().filter_map(JoinAddress::ip).collect(),
    };
    let mut failures = Vec::new();
    for server in named.resolve(config.server_port).await? {
        match timeout(Wait::HELD.0, ask(&mover, layout, config, server)).await {
            Ok(Ok(order)) => return Ok(order),
            Ok(Err(error)) => failures.push(format!("{server}: {}", error.replace(char::is_control, " "))),
            Err(_) => failures.push(format!("{server}: no response")),
        }
    }
    Err(failures.join("\n"))
}

async fn ask(
    mover: &Mover<'_>,
    layout: &Layout,
    config: &Config,
    server: SocketAddr,
) -> Result<Order, String> {
    let mut result = mover.ask(&connector(config, &mover.stored)?, server).await;
    // The servers that this host leaves may have replaced its authority.
    if matches!(result, Err(RejoinError::Connection(ConnectError::Untrusted(_)))) {
        result = mover.ask(&connector(config, &Stored::default())?, server).await;
    }
    result.map_err(|error| match error {
        RejoinError::Connection(ConnectError::Untrusted(_)) => format!(
            "it has another certificate authority. If it is your server, replace {} by that of the host on which `lictor rotate` or `lictor init -restore` ran",
            layout.file(AUTHORITY).display()
        ),
        RejoinError::Connection(_) | RejoinError::OtherDatacenter => error.to_string(),
        RejoinError::NoSecrets(error) => format!(
            "{error}. If `lictor hosts` lacks this host there, run `sudo lictor reset -local`, and invite it again"
        ),
    })
}
