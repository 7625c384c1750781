//! `lictor watch`: runs a program on each change of a part of the catalog or of the key-value store. Without
//! a program, it prints the current value.

use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    child::{Child, Input, Interrupt},
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    kv,
    output::{print, print_error, print_exact, reformat},
    service_name,
};
use lictor_client::{ClientError, Request, Response, next_index, routes::WatchTest};
use lictor_config::{WatchParameters, WatchTarget, parse_bool};
use lictor_io::backoff::Backoff;

#[derive(Args, Default)]
pub struct Watch {
    /// what to watch: key, keyprefix, services, nodes, service, checks, event, connect_roots, connect_leaf or
    /// agent_service
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// with -type=key: the key
    #[arg(long)]
    key: Option<String>,
    /// with -type=keyprefix: the prefix of the keys
    #[arg(long)]
    prefix: Option<String>,
    /// with -type=service, checks or connect_leaf: name of the service
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// with -type=agent_service: ID of the service
    #[arg(long, value_name = "ID")]
    service_id: Option<String>,
    /// with -type=service: only instances with this tag; repeatable
    #[arg(long)]
    tag: Vec<String>,
    /// with -type=service: if true, only instances whose checks all pass
    #[arg(long, value_name = "BOOLEAN")]
    passingonly: Option<String>,
    /// with -type=checks: only checks with this status
    #[arg(long, value_name = "STATUS")]
    state: Option<String>,
    /// with -type=event: only events with this name
    #[arg(long)]
    name: Option<String>,
    /// filter expression for services, nodes, instances or checks
    #[arg(long)]
    filter: Option<String>,
    /// let the agent send a test message through each status watch in its configuration
    #[arg(long)]
    test: bool,
    /// run the program with a shell (default true)
    #[arg(long)]
    shell: Option<bool>,
    /// the program to run on each change, with its arguments
    #[arg(trailing_var_arg = true)]
    program: Vec<String>,
}

/// Maximum time of a blocking query.
const WAIT: Duration = Duration::from_secs(300);
/// Pauses after consecutive errors.
const RETRY: Backoff = Backoff::quadratic(Duration::from_secs(5), Duration::from_secs(30));

/// The values of a target, read with blocking queries.
pub struct Changes<'a> {
    client: &'a Client,
    target: &'a WatchTarget,
    index: u64,
    last_value: Option<String>,
    /// Number of consecutive errors.
    failures: u32,
}

const ONLY_AGENTS: &str =
    "Only agents run status watches; add it to `watches` in the configuration of the servers";

pub async fn watch(mut client: Client, mut arguments: Watch) -> Outcome {
    if arguments.test {
        return send_test(&client, &arguments).await;
    }
    arguments.tag.extend(service_name::resolve(&mut client, &mut arguments.service).await);
    let target = target(&arguments)?;
    if target.is_status() {
        return Err(Failure::new(ONLY_AGENTS));
    }
    // Report a failed connection at once. After this, errors only cause retries.
    client.agent_info().await.context("Error querying the agent")?;
    follow(&client, &arguments, &target).await
}

async fn send_test(client: &Client, arguments: &Watch) -> Outcome {
    if !arguments.program.is_empty() || arguments.kind.as_ref().is_some_and(|kind| kind != "status") {
        return Err(Failure::new(
            "-test uses the status watches of the agent, so it takes no program and no other type",
        ));
    }
    let results: Vec<WatchTest> =
        client.read(Request::put("/v1/agent/watches/test")).await.context("Error sending the test")?;
    if results.is_empty() {
        return Err(Failure::new(
            "This agent runs no status watch. Add one to its configuration, and run `lictor reload`. A client agent also needs on_client = true.",
        ));
    }
    let mut errors = Vec::new();
    for WatchTest { receiver, error } in results {
        match error {
            None => print(format!("Sent a test message to {receiver}"))?,
            Some(error) => errors.push(format!("Error sending the test: {error}")),
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::new(errors.join("\n"))) }
}

fn target(arguments: &Watch) -> Result<WatchTarget, Failure> {
    let passing_only = arguments.passingonly.as_ref().filter(is_set);
    let passing_only = passing_only.map(|text| parse_bool("passingonly", text)).transpose();
    let parameters = WatchParameters {
        kind: arguments.kind.clone(),
        key: arguments.key.clone(),
        prefix: arguments.prefix.clone(),
        service: arguments.service.clone(),
        tags: arguments.tag.clone(),
        passing_only: passing_only.map_err(|error| Failure::new(error.to_string()))?,
        state: arguments.state.clone(),
        name: arguments.name.clone(),
        filter: arguments.filter.clone(),
        service_id: arguments.service_id.clone(),
    };
    WatchTarget::new(parameters).map_err(Failure::new)
}

impl<'a> Changes<'a> {
    pub fn new(client: &'a Client, target: &'a WatchTarget) -> Changes<'a> {
        Changes { client, target, index: 0, last_value: None, failures: 0 }
    }

    /// Makes the next request return without waiting, because another token may see another value.
    pub fn read_at_once(&mut self) {
        // The index of events says which ones have been handled.
        if !matches!(self.target, WatchTarget::Events(_)) {
            self.index = 0;
        }
    }

    /// Returns the next value that differs from the previous one, with its index. Errors are passed to `report`, with
    /// their number and the pause that follows. `after_read` runs after each successful request.
    pub async fn next(
        &mut self,
        report: impl Fn(&ClientError, u32, Duration),
        mut after_read: impl FnMut(),
    ) -> (String, u64) {
        loop {
            let (value, new_index) = match read_value(self.client, self.target, self.index).await {
                Ok(value) => value,
                Err(error) => {
                    let pause = RETRY.pause(self.failures);
                    self.failures = self.failures.saturating_add(1);
                    report(&error, self.failures, pause);
                    tokio::time::sleep(pause).await;
                    self.client.renew_host_token();
                    continue;
                }
            };
            self.failures = 0;
            after_read();
            let before = self.index;
            self.index = match self.target {
                // These indexes are derived from an ID or a hash, so they do not grow.
                WatchTarget::Events(_) | WatchTarget::AgentService(_) => new_index,
                _ => next_index(before, new_index),
            };
            if before != self.index && self.last_value.as_ref() != Some(&value) {
                self.last_value = Some(value.clone());
                return (value, new_index.max(1));
            }
        }
    }
}

/// Runs the program on each change, until the command is interrupted.
async fn follow(client: &Client, arguments: &Watch, target: &WatchTarget) -> Outcome {
    let mut changes = Changes::new(client, target);
    let mut interrupt = Interrupt::listen();
    let report = |error: &ClientError, _, pause: Duration| {
        print_error(format_args!("[ERR] watch: {error}; retry in {}s", pause.as_secs()));
    };
    loop {
        let (value, index) = tokio::select! {
            change = changes.next(report, || ()) => change,
            () = interrupt.interrupted() => return Ok(()),
        };
        if arguments.program.is_empty() {
            return print_exact(reformat(&value, Some("    ")));
        }
        let mut child = start(arguments, &value, index).map_err(handler_error)?;
        tokio::select! {
            ended = child.wait() => ended.map_err(handler_error)?,
            () = interrupt.interrupted() => {
                child.stop().await;
                return Ok(());
            }
        }
    }
}

/// Returns the current value as compact JSON, and its index. Waits until it is newer than `index`.
async fn read_value(client: &Client, target: &WatchTarget, index: u64) -> Result<(String, u64), ClientError> {
    match target {
        WatchTarget::Key(key) => {
            let request = Request::get(kv::path(key)).newer_than(index, WAIT);
            let (entries, new_index) = kv::read(client, request).await?;
            Ok((json(&entries.first())?, new_index))
        }
        WatchTarget::Prefix(prefix) => {
            let request = Request::get(kv::path(prefix)).with("recurse", "").newer_than(index, WAIT);
            let (entries, new_index) = kv::read(client, request).await?;
            Ok((json(&Some(entries).filter(|entries| !entries.is_empty()))?, new_index))
        }
        WatchTarget::Path(path, query) => {
            let request = Request::get(path.clone()).newer_than(index, WAIT);
            let request = query.iter().fold(request, |request, (name, value)| request.with(name, value));
            let response = client.ok(request).await?;
            Ok((reformat(&response.text(), None), response.index))
        }
        WatchTarget::Events(name) => {
            let name = Some(name).filter(|name| !name.is_empty());
            let request = Request::get("/v1/event/list").with_any("name", name).newer_than(index, WAIT);
            let response = client.ok(request).await?;
            Ok((json(&events_after(response.read()?, index))?, response.index))
        }
        WatchTarget::AgentService(id) => {
            let response = client.ok(agent_service(id, index, WAIT)).await?;
            Ok((reformat(&response.text(), None), content_hash(&response)?))
        }
        WatchTarget::Status { .. } => Err(ClientError::Failed(ONLY_AGENTS.into())),
    }
}

/// Returns the request for a service of the agent. Unless `hash` is 0, it waits until the service has another one.
pub(crate) fn agent_service(id: &str, hash: u64, wait: Duration) -> Request {
    let known = (hash != 0).then(|| format!("{hash:016x}"));
    Request::get(format!("/v1/agent/service/{id}")).newer_than(hash.min(1), wait).with_any("hash", known)
}

/// Returns the hash in the response to [`agent_service`].
pub(crate) fn content_hash(response: &Response) -> Result<u64, ClientError> {
    let service: serde_json::Value = response.read()?;
    let hash = service["ContentHash"].as_str().and_then(|hash| u64::from_str_radix(hash, 16).ok());
    hash.ok_or_else(|| ClientError::Failed("invalid response: the service has no ContentHash".into()))
}

fn json(value: &impl Serialize) -> Result<String, ClientError> {
    serde_json::to_string(value).map_err(|error| ClientError::Failed(error.to_string()))
}

/// Starts the program with the value on its standard input.
fn start(arguments: &Watch, value: &str, index: u64) -> Result<Child, String> {
    let use_shell = arguments.shell.unwrap_or(true);
    let (index, input) = (index.to_string(), Input::Text(format!("{value}\n")));
    Child::start(&arguments.program, use_shell, ("CONSUL_INDEX", &index), input)
}

fn handler_error(text: String) -> Failure {
    Failure::new(format!("Error executing handler: {text}"))
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Event {
    #[serde(rename = "ID")]
    id: Uuid,
    name: String,
    payload: Option<String>,
    node_filter: String,
    service_filter: String,
    tag_filter: String,
    version: u64,
    l_time: u64,
}

/// Returns the events after the one to which `index` belongs. Returns all of them if it is not in the list.
fn events_after(mut events: Vec<Event>, index: u64) -> Vec<Event> {
    let index_of = |event: &Event| {
        let (high, low) = event.id.as_u64_pair();
        high ^ low
    };
    let from = events.iter().position(|event| index_of(event) == index).map_or(0, |at| at + 1);
    events.split_off(from)
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;
    use lictor_config as config;

    fn parse(words: &str) -> Result<WatchTarget, String> {
        let words: Vec<String> = words.split(' ').map(String::from).collect();
        let matches = config::parse(Watch::augment_args(config::command("watch")), &[], &words).unwrap();
        target(&Watch::from_arg_matches(&matches).unwrap()).map_err(|failure| failure.text)
    }

    #[test]
    fn flags_select_the_target() {
        let path = |path: &str, query: &[(&'static str, &str)]| {
            let query = query.iter().map(|(name, value)| (*name, value.to_string())).collect();
            Ok(WatchTarget::Path(path.into(), query))
        };
        assert_eq!(parse("-type=key -key=a/b"), Ok(WatchTarget::Key("a/b".into())));
        assert_eq!(parse("-type keyprefix -prefix a/ cat -key"), Ok(WatchTarget::Prefix("a/".into())));
        assert_eq!(
            parse("-type=service -service=web -tag=a -tag=b -passingonly=true -filter=x"),
            path("/v1/health/service/web", &[("tag", "a"), ("tag", "b"), ("passing", "1"), ("filter", "x")])
        );
        assert_eq!(parse("-type=checks"), path("/v1/health/state/any", &[]));
        assert_eq!(parse("-type=checks -service=a"), path("/v1/health/checks/a", &[]));
        assert_eq!(parse("-type=connect_leaf -service=a"), path("/v1/agent/connect/ca/leaf/a", &[]));
        assert_eq!(parse("-type=agent_service -service-id=a"), Ok(WatchTarget::AgentService("a".into())));
        for (words, text) in [
            ("-shell", "Watch type must be specified"),
            ("-type=zork", "Unsupported watch type: zork"),
            ("-type=key", "Must specify a single key to watch"),
            ("-type=key -key=a -prefix=b", "Invalid parameters: [prefix]"),
            ("-type=nodes -tag=a -key=b", "Invalid parameters: [key tag]"),
        ] {
            assert_eq!(parse(words), Err(text.into()));
        }
    }

    #[test]
    fn events_are_returned_only_once() {
        let event = |id: u128| Event {
            id: Uuid::from_u128(id),
            name: "a".into(),
            payload: None,
            node_filter: String::new(),
            service_filter: String::new(),
            tag_filter: String::new(),
            version: 1,
            l_time: 0,
        };
        let events = || vec![event(1), event(2), event(3)];
        assert_eq!(events_after(events(), 2), [event(3)]);
        assert_eq!(events_after(events(), 3), []);
        assert_eq!(events_after(events(), 0), events());
    }
}
