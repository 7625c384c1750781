//! The flags of `lictor init`.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use clap::Args;
use rustls::pki_types::DnsName;

use crate::{flags::parse_duration, output::OutputFormat};

#[derive(Args)]
pub struct Init {
    /// invitation from `lictor invite`; prefer -, which reads it from standard input; without one, this host is the first server
    pub invitation: Vec<String>,
    /// file with the invitation (default: that in $LICTOR_INVITATION)
    #[arg(long, value_name = "FILE")]
    pub invitation_file: Option<String>,
    /// fail without an invitation, instead of creating a datacenter; a host that is set up needs none
    #[arg(long, conflicts_with_all = ["datacenter", "domain", "restore"])]
    pub join: bool,
    /// keep trying for this long until the servers answer, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub wait: Option<Duration>,
    /// address at which other agents reach this one (default: the agent chooses one, and follows changes)
    #[arg(long, value_name = "ADDRESS")]
    pub bind: Option<IpAddr>,
    /// for a host behind NAT: address at which other agents reach it; the agent still listens on its own one
    #[arg(long, value_name = "ADDRESS")]
    pub advertise: Option<IpAddr>,
    /// for a server behind NAT: address at which other datacenters reach it
    #[arg(long, value_name = "ADDRESS")]
    pub advertise_wan: Option<IpAddr>,
    /// address to listen on for DNS and HTTP (default 127.0.0.1)
    #[arg(long, value_name = "ADDRESS")]
    pub client: Option<IpAddr>,
    /// name of this node (default: the host name)
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// for the first server: name of the datacenter (default dc1)
    #[arg(long, value_name = "NAME", conflicts_with_all = ["invitation", "invitation_file"])]
    pub datacenter: Option<String>,
    /// for the first server: DNS domain of all datacenters, which cannot be changed later (default consul)
    #[arg(long, value_parser = parse_domain, conflicts_with_all = ["invitation", "invitation_file"])]
    pub domain: Option<String>,
    /// for the first server: snapshot of a datacenter that has lost all its servers
    #[arg(long, value_name = "FILE", conflicts_with_all = ["invitation", "invitation_file"])]
    pub restore: Option<PathBuf>,
    /// with -restore: make an isolated copy for a drill, which contacts nothing of the original datacenter
    #[arg(long, requires = "restore", conflicts_with = "take_over")]
    pub trial: bool,
    /// with -restore, or later on the restored server: attract the hosts even though the original servers have run since
    #[arg(long, conflicts_with_all = ["invitation", "invitation_file", "join"])]
    pub take_over: bool,
    /// configuration file or directory of a stopped client agent of Consul, whose settings and services this host takes over; repeatable
    #[arg(long, value_name = "PATH")]
    pub from_consul: Vec<String>,
    /// put all files into this directory, which needs no root; starts no unit, and leaves the resolver alone
    #[arg(long, value_name = "DIRECTORY")]
    pub dir: Option<PathBuf>,
    /// leave the DNS resolver of this host alone
    #[arg(long)]
    pub no_dns: bool,
    /// do not serve the API over HTTPS at the address of this agent
    #[arg(long)]
    pub no_https: bool,
    /// on a host that is set up: turn HTTPS on, which restarts the agent
    #[arg(long, conflicts_with = "no_https")]
    pub https: bool,
    /// also trust the certificates of services, as `lictor cert trust` does
    #[arg(long, conflicts_with = "trial")]
    pub trust: bool,
    #[command(flatten)]
    pub output: OutputFormat,
}

/// Maximum length of a domain. A name in a certificate also has a node and a datacenter, and at most 253 bytes.
const DOMAIN_BYTES_MAX: usize = 120;

fn parse_domain(text: &str) -> Result<String, String> {
    let domain = text.trim_matches('.').to_ascii_lowercase();
    if domain.len() > DOMAIN_BYTES_MAX || DnsName::try_from(domain.as_str()).is_err() {
        return Err(format!("expected a domain name such as consul, with at most {DOMAIN_BYTES_MAX} bytes"));
    }
    Ok(domain)
}
