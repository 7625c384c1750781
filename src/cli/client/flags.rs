//! The flags that select an agent, and the servers that answer its requests.

use clap::Args;

use super::TlsFlags;

#[derive(Args)]
#[command(next_help_heading = "Connection to the agent")]
pub struct AgentFlags {
    /// address of the agent: HOST:PORT, a URL or unix:///PATH (default $CONSUL_HTTP_ADDR or 127.0.0.1:8500)
    #[arg(long, value_name = "ADDRESS")]
    pub http_addr: Option<String>,
    /// access token (default $CONSUL_HTTP_TOKEN)
    #[arg(long)]
    pub token: Option<String>,
    /// file with the access token (default $CONSUL_HTTP_TOKEN_FILE)
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    #[command(flatten)]
    pub tls: TlsFlags,
}

#[derive(Args, Default)]
#[command(next_help_heading = "Connection to the agent")]
pub struct ServerFlags {
    /// datacenter of the request (default: that of the agent)
    #[arg(long, value_name = "NAME")]
    pub datacenter: Option<String>,
    /// allow a response from any server, which may be outdated
    #[arg(long)]
    pub stale: bool,
    /// Consul Enterprise namespace (default $CONSUL_NAMESPACE)
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Consul Enterprise partition (default $CONSUL_PARTITION)
    #[arg(long, value_name = "NAME")]
    pub partition: Option<String>,
}
