//! Runs the handlers of the `watches` in the configuration of an agent. The values come from the HTTP API of this agent,
//! as for `lictor watch`.

use std::{convert::Infallible, future::poll_fn, pin::Pin, task::Poll, time::Duration};

use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::{
    catalog::watch::Changes,
    client::{Client, ClientError},
    flags::duration_text,
};
use lictor_catalog::{Secret, Status};
use lictor_check::{HttpProbe, Tls, Trust, run_command};
use lictor_config::{Config, Handler, Watch};
use lictor_io::net::{reachable_address, tls::IdentityFiles};

/// Maximum run time of a program. It is then killed, because its watch cannot report changes while it runs.
const PROGRAM_LIMIT: Duration = Duration::from_secs(600);
/// Maximum size of a handler's output in the log. Only the end is logged.
const OUTPUT_BYTES_MAX: usize = 4096;

/// The running watches. Each runs at most one handler at a time.
pub struct Watches {
    agent: AgentAddress,
    running: Vec<(Watch, RunningWatch)>,
}

/// Reads the values of a watch and runs its handler, until it is dropped.
type RunningWatch = Pin<Box<dyn Future<Output = Infallible>>>;

/// How the agent reaches its own HTTP API.
#[derive(Clone)]
struct AgentAddress {
    url: String,
    identity: Option<IdentityFiles>,
}

impl Watches {
    /// Returns the watches of an agent. They make progress only while [`run`](Self::run) is awaited.
    pub fn new(config: &Config) -> Watches {
        let mut watches = Watches { agent: AgentAddress::new(config), running: Vec::new() };
        watches.replace(config.watches.clone());
        watches
    }

    /// Starts new watches and stops removed ones. Unchanged ones continue, so that a reload runs no handler again.
    pub fn replace(&mut self, watches: Vec<Watch>) {
        let mut earlier = std::mem::take(&mut self.running);
        for watch in watches {
            let running = match earlier.iter().position(|(known, _)| *known == watch) {
                Some(at) => earlier.swap_remove(at),
                None => (watch.clone(), Box::pin(run_watch(self.agent.clone(), watch)) as _),
            };
            self.running.push(running);
        }
    }

    /// Runs all watches. This never returns and can be cancelled at any time.
    pub async fn run(&mut self) {
        poll_fn(|context| {
            for (_, watch) in &mut self.running {
                let Poll::Pending = watch.as_mut().poll(context);
            }
            Poll::Pending
        })
        .await
    }
}

impl AgentAddress {
    fn new(config: &Config) -> AgentAddress {
        let agent = &config.agent;
        let url = match (agent.http_addrs.first(), agent.http_sockets.first(), agent.https_addrs.first()) {
            (Some(address), ..) => format!("http://{}", reachable_address(*address)),
            (None, Some(socket), _) => format!("unix://{}", socket.path.display()),
            (None, None, Some(address)) => format!("https://{}", reachable_address(*address)),
            // Without a listener, the configuration has no watches.
            (None, None, None) => String::new(),
        };
        AgentAddress { url, identity: agent.reloadable.tls.https.identity.clone() }
    }
}

async fn run_watch(agent: AgentAddress, watch: Watch) -> Infallible {
    let token = watch.token.as_ref().map(|Secret(token)| &**token);
    let client = Client::of_own_agent(&agent.url, agent.identity.as_ref(), watch.datacenter.clone(), token);
    let client = match client {
        Ok(client) => client,
        Err(error) => {
            tracing::error!(error, watch = %watch.target, "a watch cannot use the HTTP API of this agent and is ignored");
            return std::future::pending().await;
        }
    };
    let mut changes = Changes::new(&client, &watch.target);
    let report = |error: &ClientError, failures: u32, _| {
        if failures == 1 {
            tracing::warn!(%error, watch = %watch.target, "failed to read the value of a watch; retrying");
        }
    };
    loop {
        let (value, index) = changes.next(report).await;
        match run_handler(&watch.handler, &(value + "\n"), index).await {
            Ok(output) => tracing::debug!(watch = %watch.target, output, "watch handler completed"),
            Err(error) => {
                let error = match watch.handler {
                    Handler::Program(_) => lictor_io::systemd::mention_sandbox(error),
                    Handler::Http { .. } => error,
                };
                tracing::error!(watch = %watch.target, error, "watch handler failed");
            }
        }
    }
}

/// Runs the program of a handler or sends its request, and returns its output.
///
/// # Errors
/// Returns how it failed.
async fn run_handler(handler: &Handler, value: &str, index: u64) -> Result<String, String> {
    match handler {
        Handler::Program(arguments) => {
            let (program, arguments) = arguments.split_first().ok_or("no program to run")?;
            let mut command = Command::new(program);
            command.args(arguments).env("CONSUL_INDEX", index.to_string());
            let never = CancellationToken::new();
            let ended =
                run_command(command, value.as_bytes(), &never, PROGRAM_LIMIT, OUTPUT_BYTES_MAX).await?;
            let limit = duration_text(PROGRAM_LIMIT);
            let ended =
                ended.ok_or_else(|| format!("{program} was killed, because it ran longer than {limit}"))?;
            let output = String::from_utf8_lossy(&ended.output).trim_end().to_string();
            match ended.code {
                Some(0) => Ok(output),
                Some(code) => Err(format!("{program}: exit status {code}: {output}")),
                None => Err(format!("{program} was killed: {output}")),
            }
        }
        Handler::Http { url, method, header, timeout, skip_verify } => {
            let mut header = header.clone();
            header.push(("Content-Type".into(), vec!["application/json".into()]));
            header.push(("X-Consul-Index".into(), vec![index.to_string()]));
            let tls = Tls { server_name: String::new(), skip_verify: *skip_verify };
            let probe =
                HttpProbe { url, method, header: &header, body: value, follow_redirects: true, tls: &tls };
            let result = probe.run(&Trust::default(), *timeout, OUTPUT_BYTES_MAX).await;
            if result.status == Status::Passing { Ok(result.output) } else { Err(result.output) }
        }
    }
}
