//! Runs a command with a client for the agent that its flags select.

use clap::Args;
use futures_util::future::LocalBoxFuture;

use super::{
    Client, TlsFlags,
    flags::{AgentFlags, ServerFlags},
};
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
        let client = Client::new(self.agent, self.servers).context("Error connecting to the agent")?;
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
