//! `lictor events` with `-service`, `-node` or `-since`: prints changes from the history that the servers keep.

use clap::Args;
use serde_json::json;

use super::{
    history::{describe_gap, parse_time, print_reading},
    write_events,
};
use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    output::{print_error, print_exact, print_line},
    service_name,
};
use lictor_client::{
    Request,
    routes::{Event, EventList, Gap, HistoryEvent, Time, TypedTime},
};

#[derive(Args)]
pub struct PastEvents {
    /// print the changes of health of this service and its nodes, from the history of the servers
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// print those of this node and its instances
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// print those since this time: an age such as 12h or 7d, or a time in UTC such as 03:12 or "2026-03-01 03:12"
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_hyphen_values = true)]
    since: Option<TypedTime>,
    /// print those until this time
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_hyphen_values = true)]
    until: Option<TypedTime>,
    /// print those of this datacenter (default: that of the agent)
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
}

/// Maximum number of requests. Older events are left out, with a notice.
const PAGES_MAX: usize = 100;

impl PastEvents {
    /// Returns whether a flag selects the history of the servers, instead of the events of the agent.
    pub fn is_requested(&self) -> bool {
        let PastEvents { service, node, since, until, datacenter } = self;
        [service, node, datacenter].iter().any(|name| name.is_some()) || since.or(*until).is_some()
    }

    pub async fn print(&self, client: &mut Client, is_json: bool) -> Outcome {
        let mut service = self.service.clone();
        client.prefer_datacenter(self.datacenter.clone());
        if !service_name::resolve(client, &mut service).await.is_empty() {
            print_error("These are the events of all instances, with any tag.");
        }
        let since = self.since.map(|typed| Time(print_reading("-since", typed).first));
        let until = self
            .until
            .map(|typed| Time(print_reading("-until", typed.after(since.unwrap_or_default().0)).last));
        let mut pages = Vec::<EventList>::new();
        while pages.len() < PAGES_MAX && pages.last().is_none_or(|last| !last.next.is_empty()) {
            let request = Request::get("/v1/health/history")
                .with("stale", "")
                .with_any("service", service.as_ref())
                .with_any("node", self.node.as_ref())
                .with_any("since", since.map(|time| time.to_string()))
                .with_any("until", until.map(|time| time.to_string()))
                .with_any("cursor", pages.last().map(|last| &last.next));
            pages.push(client.read(request).await.context("Error reading the history")?);
        }
        if pages.last().is_some_and(|last| !last.next.is_empty()) {
            print_error("Older events are left out; select them with -until.");
        } else if since.is_some_and(|since| since < pages[0].since) {
            print_error(format_args!("The history begins at {} UTC.", pages[0].since.utc().format("%F %T")));
        }

        let is_wanted = |event: &Event| {
            let is_named = |wanted: &Option<String>, name: &str| {
                wanted.iter().all(|wanted| wanted.eq_ignore_ascii_case(name))
            };
            is_named(&service, &event.service)
                && is_named(&self.node, &event.node)
                && since.is_none_or(|since| since.to_string() <= event.time)
                && until.is_none_or(|until| event.time <= until.to_string())
        };
        let mut writes = write_events::read_or_warn(client).await.into_iter().filter(is_wanted).peekable();

        let mut gaps = pages[0].gaps.iter().peekable();
        for event in pages.iter().rev().flat_map(|page| &page.events) {
            while let Some(gap) = gaps.next_if(|gap| gap.from <= event.time) {
                print_gap(gap, is_json)?;
            }
            while let Some(write) = writes.next_if(|write| write.time <= event.time.to_string()) {
                write_events::print(&write, is_json)?;
            }
            if is_json { print_exact(json!(event)) } else { print_line(line(event)) }?;
        }
        gaps.try_for_each(|gap| print_gap(gap, is_json))?;
        writes.try_for_each(|write| write_events::print(&write, is_json))
    }
}

fn line(event: &HistoryEvent) -> String {
    let is_of_instance = !event.instance.is_empty() && !event.check.is_empty();
    let node = if is_of_instance { format!("on {}, ", event.node) } else { String::new() };
    let earlier = if event.is_approximate { "at this time or earlier, " } else { "" };
    format!("{}  {:<8}  {earlier}{node}{}", event.time, event.status, event.text)
}

fn print_gap(gap: &Gap, is_json: bool) -> Outcome {
    let text = describe_gap(gap, gap.until);
    match is_json {
        true => print_exact(json!({"Time": gap.from, "Until": gap.until, "Status": "gap", "Text": text})),
        false => print_line(format!("{}  {:<8}  {text}", gap.from, "gap")),
    }
}
