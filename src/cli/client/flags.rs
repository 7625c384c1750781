//! The flags that select an agent, and running a command with a client for it.

use clap::Args;
use futures_util::future::LocalBoxFuture;

use super::{Client, TlsFlags};
use crate::failure::{Failure, Outcome, ResultExt};
use lictor_io::task;

/// Arguments of a command that uses an agent.
#[derive(Args)]
pub struct WithAgent<T: Args> {
    #[command(flatten)]
    arguments: T,
    #[command(flatten)]
    agent: AgentFlags,
}

/// Arguments of a command whose requests the agent may forward to a server.
#[derive(Args)]
pub struct WithServers<T: Args> {
    #[command(flatten)]
    arguments: T,
    #[command(flatten)]
    agent: AgentFlags,
    #[command(flatten)]
    servers: ServerFlags,
}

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

impl<T: Args> WithAgent<T> {
    /// Returns the flags for TLS, for a command that passes them to another program.
    pub fn tls_flags(&self) -> TlsFlags {
        self.agent.tls.clone()
    }

    /// Runs the command with a client for the agent.
    pub fn run(self, command: impl AsyncFnOnce(Client, T) -> Outcome) -> Outcome {
        let WithAgent { arguments, agent } = self;
        WithServers { arguments, agent, servers: ServerFlags::default() }.run(command)
    }

    /// Works like [`WithServers::administer`].
    pub fn administer(self, command: impl AsyncFnOnce(Client, T) -> Outcome) -> Outcome {
        self.run(async |client, arguments| command(client.for_administrator(), arguments).await)
    }
}

impl<T: Args> WithServers<T> {
    /// Runs the command with a client for the agent.
    pub fn run(self, command: impl AsyncFnOnce(Client, T) -> Outcome) -> Outcome {
        let client = Client::new(self.agent, self.servers).context("Error connecting to Consul agent")?;
        let hint = client.hint.clone();
        hint.follow(block_on(Box::pin(command(client, self.arguments))))
    }

    /// Runs the command with `admin.token`, if this host has that file and the user has chosen no token. The command must
    /// neither store its token, nor print it, nor pass it on.
    pub fn administer(self, command: impl AsyncFnOnce(Client, T) -> Outcome) -> Outcome {
        self.run(async |client, arguments| command(client.for_administrator(), arguments).await)
    }
}

/// Runs a command on this thread. The command is boxed, so that the runtime is compiled only once.
pub fn block_on(command: LocalBoxFuture<'_, Outcome>) -> Outcome {
    task::block_on(command).map_err(|error| Failure::new(error.to_string()))?
}
