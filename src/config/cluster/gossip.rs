//! Reads the configuration keys for joining other agents and for detecting failed ones.

use std::{net::IpAddr, time::Duration};

use crate::{
    addresses,
    agent::PoolSettings,
    input::reader::{DEFAULT_APPLIES, Fields},
};
use lictor_admission::InvitationLine;
use lictor_catalog::syntax::Kind;
use lictor_cluster::join::{JoinAddress, ParseJoinAddressError, Provider};
use lictor_gossip::Timing;

/// Intervals and timeouts in dev mode, where an agent is alone or shares the host with a few others.
const DEV_INTERVAL: Duration = Duration::from_millis(100);
const DEV_SUSPICION_MULT: u32 = 3;

/// End of a warning about settings with which a server cannot take part in the pool of all datacenters.
pub const WAN_IS_OFF: &str = "the gossip between datacenters is disabled";
const EXPECTED: &str = "expected an IP address or a host name, with or without a port";
const PROVIDER_ADVICE: &str = "see \"Join in a cloud\" in docs/operate/members.md";

/// The keys of a gossip pool.
struct Keys {
    bind: &'static str,
    allowed: &'static str,
    timing: &'static str,
    reconnect_timeout: &'static str,
    retry_join: &'static str,
    /// The deprecated form of `retry_join`.
    start_join: &'static str,
    retry_interval: &'static str,
    retry_max: &'static str,
}

const LAN: Keys = Keys {
    bind: "serf_lan",
    allowed: "serf_lan_allowed_cidrs",
    timing: "gossip_lan",
    reconnect_timeout: "reconnect_timeout",
    retry_join: "retry_join",
    start_join: "start_join",
    retry_interval: "retry_interval",
    retry_max: "retry_max",
};

const WAN: Keys = Keys {
    bind: "serf_wan",
    allowed: "serf_wan_allowed_cidrs",
    timing: "gossip_wan",
    reconnect_timeout: "reconnect_timeout_wan",
    retry_join: "retry_join_wan",
    start_join: "start_join_wan",
    retry_interval: "retry_interval_wan",
    retry_max: "retry_max_wan",
};

/// Reads the settings of the pool of this datacenter, and those of the pool of all datacenters. `bind` is the address
/// on which the agent listens. The second pool is `None` if its address or its networks are invalid.
///
/// Invalid values for the second pool cause only warnings, because earlier versions ignored its keys.
pub fn read(
    top: &mut Fields,
    bind: IpAddr,
    bind_wan: IpAddr,
    dev: bool,
) -> (PoolSettings, Option<PoolSettings>) {
    let rejoin_after_leave = top.bool("rejoin_after_leave").unwrap_or(false);
    let mut lan = PoolSettings {
        bind,
        rejoin_after_leave,
        advertise_reconnect_timeout: top.duration("advertise_reconnect_timeout"),
        ..PoolSettings::default()
    };
    read_pool(top, &LAN, &mut lan, dev);
    lan.joining.addresses = read_join_addresses(top, &LAN);
    read_listener(top, &LAN, &mut lan);
    let mut wan =
        PoolSettings { bind: bind_wan, rejoin_after_leave, timing: Timing::wan(), ..PoolSettings::default() };
    top.tolerantly(DEFAULT_APPLIES, |top| read_pool(top, &WAN, &mut wan, dev));
    wan.joining.addresses = top.tolerantly("it is ignored", |top| read_join_addresses(top, &WAN));
    let errors_before = top.diagnostics.error_count();
    read_listener(top, &WAN, &mut wan);
    let is_invalid = top.diagnostics.tolerate_since(errors_before, WAN_IS_OFF);
    (lan, (!is_invalid).then_some(wan))
}

fn read_pool(top: &mut Fields, keys: &Keys, pool: &mut PoolSettings, dev: bool) {
    if dev {
        pool.coordinate_interval = DEV_INTERVAL;
        pool.timing.gossip_interval = DEV_INTERVAL;
        pool.timing.probe_interval = DEV_INTERVAL;
        pool.timing.probe_timeout = DEV_INTERVAL;
        pool.timing.suspicion_mult = DEV_SUSPICION_MULT;
    }
    read_timing(top, keys, &mut pool.timing);
    pool.joining.interval = top.duration(keys.retry_interval).unwrap_or(pool.joining.interval);
    pool.joining.retries_max = top.count(keys.retry_max, u32::MAX).unwrap_or(pool.joining.retries_max);
}

/// Reads where the pool listens, and which networks it admits.
fn read_listener(top: &mut Fields, keys: &Keys, pool: &mut PoolSettings) {
    let address = top.non_empty_text(keys.bind);
    pool.bind = address.and_then(|text| addresses::parse_one(top, keys.bind, &text)).unwrap_or(pool.bind);
    pool.allowed = addresses::read_networks(top, keys.allowed);
}

fn read_timing(top: &mut Fields, keys: &Keys, timing: &mut Timing) {
    // 0 selects the default.
    let reconnect_timeout = top.duration(keys.reconnect_timeout).filter(|timeout| !timeout.is_zero());
    timing.reconnect_timeout = reconnect_timeout.unwrap_or(timing.reconnect_timeout);
    let Some(mut block) = top.block(keys.timing) else { return };
    for (key, setting) in [
        ("gossip_interval", &mut timing.gossip_interval),
        ("probe_interval", &mut timing.probe_interval),
        ("probe_timeout", &mut timing.probe_timeout),
    ] {
        match block.duration(key) {
            Some(Duration::ZERO) => warn_of_zero(&block, key),
            Some(duration) if duration < Duration::from_millis(1) => {
                block.error(key, format!("{} is too short; expected at least 1ms", block.path(key)));
            }
            duration => *setting = duration.unwrap_or(*setting),
        }
    }
    timing.gossip_nodes = read_factor(&mut block, "gossip_nodes").unwrap_or(timing.gossip_nodes);
    timing.retransmit_mult = read_factor(&mut block, "retransmit_mult").unwrap_or(timing.retransmit_mult);
    timing.suspicion_mult = read_factor(&mut block, "suspicion_mult").unwrap_or(timing.suspicion_mult);
    block.finish();
}

fn read_factor<T: TryFrom<i64>>(block: &mut Fields, key: &str) -> Option<T> {
    if block.peek(key).is_some_and(|value| value.kind == Kind::Int(0)) {
        block.take(key);
        warn_of_zero(block, key);
        return None;
    }
    block.between(key, 1..=100)
}

/// Warns that the default replaces a 0. Generated files often have 0 for unset keys.
fn warn_of_zero(block: &Fields, key: &str) {
    block.warn(key, format!("{} is 0; {DEFAULT_APPLIES}", block.path(key)));
}

fn read_join_addresses(top: &mut Fields, keys: &Keys) -> Vec<JoinAddress> {
    let Keys { retry_join, start_join, .. } = *keys;
    if top.peek(start_join).is_some() {
        let text = match &*top.location_of(start_join).file {
            "flag -join" => "The flag '-join' is deprecated. Use the '-retry-join' flag instead.".into(),
            "flag -join-wan" => {
                "The flag '-join-wan' is deprecated. Use the '-retry-join-wan' flag instead.".into()
            }
            _ => format!("The '{start_join}' field is deprecated. Use the '{retry_join}' field instead."),
        };
        top.warn(start_join, text);
    }
    let mut join_addresses = Vec::new();
    for key in [retry_join, start_join] {
        for (at, (text, location)) in top.located_texts(key).unwrap_or_default().into_iter().enumerate() {
            let place = format!("{key}[{at}]");
            let report = |text: String| top.diagnostics.error(location.clone(), format!("{place}: {text}"));
            if text.parse::<InvitationLine>().is_ok() {
                let text = "found an invitation, which is ignored here; pass it to `sudo lictor init`, or in $LICTOR_INVITATION";
                top.diagnostics.warn(location, format!("{place}: {text}"));
                continue;
            }
            match JoinAddress::parse_configured(text.trim()) {
                Ok(address) => join_addresses.push(address),
                // Generated files have empty entries.
                Err(_) if text.trim().is_empty() => {}
                // Messages do not quote this text, because it may contain the keys of a cloud account.
                Err(ParseJoinAddressError::Provider) => match Provider::parse(&text) {
                    Ok(provider) => {
                        if !provider.ignored.is_empty() {
                            let (keys, program) = (provider.ignored.join(", "), &provider.words[0]);
                            let text = format!(
                                "{place}: {provider} ignores {keys}, because {program} uses its own login; {PROVIDER_ADVICE}"
                            );
                            top.diagnostics.warn(location.clone(), text);
                        }
                        join_addresses.push(JoinAddress::of_provider(provider));
                    }
                    Err(error) => report(format!("{error}; {PROVIDER_ADVICE}")),
                },
                Err(error) => report(format!("found {text:?}: {error}; {EXPECTED}")),
            }
        }
    }
    join_addresses
}
