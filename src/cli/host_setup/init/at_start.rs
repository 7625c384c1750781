//! Lets `lictor agent` use an invitation at its first start. It keeps the configuration in its data directory, because a
//! container may have no other place to write.

use std::{net::Ipv4Addr, path::PathBuf};

use tokio::time::Instant;

use super::{
    layout::{CONFIG, Layout, OWN_CONFIG},
    render::Own,
    setup::{Origin, Setup, is_packaged},
};
use crate::output::{print_error, report};
use lictor_catalog::HostRole;
use lictor_config::{
    Config, Flags, UNPROTECTED_KEY,
    consul_files::{GOSSIP_KEY, conflicts_with_invitation},
    load,
};
use lictor_io::{host, net::reachable_address, plain_text::read_small_text};
use lictor_rpc::Joined;

const VARIABLE: &str = "LICTOR_INVITATION";

/// Returns the invitation in a file, or else in the environment.
pub fn given(file: Option<&str>) -> Result<Option<String>, String> {
    let Some(path) = file else {
        return Ok(host::variable(VARIABLE).filter(|text| !text.is_empty()));
    };
    if path.starts_with("lictor1-") {
        return Err("-invitation-file: found an invitation; expected the path of a file".into());
    }
    let text = std::fs::File::open(path).and_then(|mut file| read_small_text(&mut file));
    text.map(Some).map_err(|error| format!("-invitation-file: {path}: {error}"))
}

/// Returns whether the variable for the invitation is set but empty, as after a step of a script has failed.
pub fn is_variable_empty() -> bool {
    host::variable(VARIABLE).is_some_and(|text| text.is_empty())
}

/// Loads a configuration that lacks the files of a join. Those decide about the address and the protection of the data.
pub fn load_before_join(flags: &Flags) -> Option<Config> {
    let ignored_security = [&flags.ignored_security[..], &[UNPROTECTED_KEY.into()]].concat();
    load(&Flags { ignored_security, own_address: Some(Ipv4Addr::LOCALHOST.into()), ..flags.clone() }).ok()
}

/// Returns the files of an agent's join, if it has joined by itself.
pub fn joined_directory(config: &Config) -> Option<Layout> {
    let data = config.data_dir.clone()?;
    let layout = Layout { config: data.join(OWN_CONFIG), data };
    layout.is_set_up().then_some(layout)
}

/// Joins if there is an invitation and the agent has not done that. Returns whether it has added the configuration of
/// that join to the flags, before their own files.
pub async fn join(flags: &mut Flags, config: &Config) -> Result<bool, String> {
    let directory =
        config.data_dir.as_deref().map(std::path::absolute).transpose().map_err(|error| error.to_string())?;
    let layout = directory.map(|data| Layout { config: data.join(OWN_CONFIG), data });
    if joined_directory(config).is_none() {
        if config.agent.reloadable.tls.auto_encrypt.is_invited {
            return Ok(false);
        }
        let Some(text) = given(flags.invitation_file.as_deref())? else {
            if is_variable_empty() {
                print_error(format_args!(
                    "Warning: {VARIABLE} is empty, so this agent starts without an invitation."
                ));
            }
            return Ok(false);
        };
        let layout = layout
            .clone()
            .filter(|_| !flags.dev)
            .ok_or("an invitation needs -data-dir, and excludes -dev")?;
        let conflicts = conflicts_with_invitation(flags);
        if conflicts.iter().any(|key| *key != GOSSIP_KEY) {
            return Err(describe_conflicts(&conflicts));
        }
        let own = Own {
            node: config.node_name.clone(),
            has_data_dir: false,
            bind: None,
            client: None,
            dns: None,
            host_port: None,
            advertise: None,
            advertise_wan: None,
            wants_https: false,
        };
        let http_addr =
            config.agent.http_addrs.first().map(|it| reachable_address(*it).to_string()).unwrap_or_default();
        let mut setup = Setup {
            layout,
            origin: Origin::Invited(text.parse()?),
            own,
            http_addr,
            no_dns: false,
            address: None,
            owner: None,
            consul: None,
            deadline: Instant::now(),
            packaged_file: find_packaged_file(config),
        };
        if let Some(before) = setup.check()? {
            setup.find_servers().await;
            let joined = setup.create(&before).await?;
            if !conflicts.is_empty() && !has_gossip_key_of_join(config, &setup.layout) {
                return Err(setup.take_back(&before, &describe_conflicts(&conflicts)).await);
            }
            let overridden = overridden_keys(flags.clone(), &setup.layout, &joined);
            if !overridden.is_empty() {
                return Err(setup.take_back(&before, &describe_conflicts(&overridden)).await);
            }
            if !config.log.json {
                report(format!("==> Joined the datacenter {} with an invitation", joined.datacenter));
            }
        }
    }
    if let Some(layout) = &layout {
        add_join(flags, layout);
    }
    Ok(true)
}

/// Adds the configuration of a join to the flags.
pub fn add_join(flags: &mut Flags, layout: &Layout) {
    flags.paths.insert(0, layout.config.display().to_string());
    flags.packaged_file = layout.host().and_then(|host| host.packaged_file);
}

fn find_packaged_file(config: &Config) -> Option<PathBuf> {
    let mut candidates = config.files.keys().filter(|path| path.ends_with(CONFIG));
    candidates.find(|path| std::fs::read(path).is_ok_and(|text| is_packaged(&text))).cloned()
}

/// Returns the keys with which the agent's own files and flags would keep it out of the datacenter that it has joined.
fn overridden_keys(mut flags: Flags, layout: &Layout, joined: &Joined) -> Vec<&'static str> {
    add_join(&mut flags, layout);
    // The start of the agent reports an invalid configuration.
    let Some(config) = load_before_join(&flags) else { return Vec::new() };
    let starts_alone = config.server && config.may_bootstrap;
    let keys = [
        ("server", config.server != (joined.role != HostRole::Client)),
        ("datacenter", config.datacenter != *joined.datacenter),
        ("bootstrap or bootstrap_expect", starts_alone && joined.role != HostRole::Datacenter),
    ];
    keys.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
}

/// Returns whether the gossip key in the configuration is the one that a join has written.
fn has_gossip_key_of_join(config: &Config, layout: &Layout) -> bool {
    let flags =
        Flags { paths: vec![layout.config.display().to_string()], validate: true, ..Flags::default() };
    load_before_join(&flags).is_some_and(|joined| joined.agent.encryption.key == config.agent.encryption.key)
}

fn describe_conflicts(keys: &[&str]) -> String {
    format!(
        "the invitation is not spent, because these keys would replace its values: {}. Remove them, or let `lictor init -from-consul` copy the files without them",
        keys.join(", ")
    )
}
