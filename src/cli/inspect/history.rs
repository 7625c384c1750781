//! What commands say from the history of health: since when checks fail, what flaps, and what was out at some time.

use std::time::Duration;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{count, print, print_error, print_json, table},
};
use lictor_catalog::{ChangeCause, Level, is_maintenance_id};
use lictor_client::{
    ClientError, Request,
    routes::{
        CheckHistory, CheckList, EventList, Gap, InstanceHistory, InstanceList, Outage, ParseTimeError,
        Period, Time, TypedTime,
    },
    status::ServiceHealth,
};
use lictor_dns::Explanation;

/// Time limit for the request that only adds times to a response. After it, they are left out.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of instances that get a note. Further ones get none.
const NOTES_MAX: usize = 10;

/// Parses the value of a flag.
pub fn parse_time(text: &str) -> Result<TypedTime, ParseTimeError> {
    TypedTime::parse(text, Time::now().0)
}

/// Says how the value of a flag was read if it has no zone, and returns it.
pub fn print_reading(flag: &str, time: TypedTime) -> TypedTime {
    time.reading().inspect(|reading| print_error(format_args!("{flag} means {reading}.")));
    time
}

/// Returns the checks of these services that fail or flap. It is empty if no server knows that.
pub async fn read_checks(client: &Client, services: &[&str], datacenter: Option<&str>) -> Vec<CheckHistory> {
    if services.is_empty() {
        return Vec::new();
    }
    let request = Request::get("/v1/health/history/checks").with("stale", "").with_any("dc", datacenter);
    let request = request.with_any("service", services.iter().copied()).deadline(CHECKS_TIMEOUT);
    let response = client.send(request).await.ok().filter(|response| response.code == 200);
    response.and_then(|response| response.read::<CheckList>().ok()).unwrap_or_default().checks
}

/// Describes the checks of a service, such as `critical on ash since 03:12:07; flapping: 14 changes in 10 minutes`.
/// `None` if they neither fail nor flap.
pub fn summary(all: &[CheckHistory], service: &ServiceHealth, now: Time) -> Option<String> {
    let checks = Vec::from_iter(all.iter().filter(|check| check.service.eq_ignore_ascii_case(&service.name)));
    let failure = service.cause.as_ref();
    let flapping = most_flapping(&checks);
    let failure_text = failure.map(|first| {
        let has_others = checks.iter().any(|check| state(check) == state(first) && check.node != first.node);
        let others = if has_others { ", and on other nodes" } else { "" };
        format!("{} on {} {}{others}", state(first), first.node, since(first, now, ""))
    });
    let flapping_text = flapping.map(|check| match failure.is_some_and(|first| first.node == check.node) {
        true => format!("flapping: {}", flaps(check)),
        false => format!("flapping on {}: {}", check.node, flaps(check)),
    });
    failure_text.into_iter().chain(flapping_text).reduce(|first, second| format!("{first}; {second}"))
}

/// Returns a sentence for each instance that fails or flaps. `is_shown` selects them by node and ID.
pub fn notes(all: &[CheckHistory], is_shown: impl Fn(&str, &str) -> bool, now: Time) -> Vec<String> {
    let mut checks = Vec::from_iter(all.iter().filter(|check| is_shown(&check.node, &check.instance)));
    checks.sort_by_key(|check| (&check.node, &check.instance));
    let note = |checks: &[&CheckHistory]| {
        let failure = first_failure(checks).map(|it| format!("{} {}", state(it), since(it, now, " UTC")));
        let flapping = most_flapping(checks).map(|check| format!("flapping: {}", flaps(check)));
        let states = Vec::from_iter(failure.into_iter().chain(flapping));
        format!("{} on {} is {}", checks[0].instance, checks[0].node, states.join("; "))
    };
    let instances = checks.chunk_by(|one, other| one.node == other.node && one.instance == other.instance);
    instances.take(NOTES_MAX).map(note).collect()
}

/// Prints the instances of a service that were out during some time. Ends with code 1 if there were any, and otherwise
/// with code 2 if the history lacks a part of that time. Without any instance, the code is 1, too.
pub async fn print_outages(client: &Client, name: &Explanation, time: TypedTime, is_json: bool) -> Outcome {
    let Explanation { service, datacenter, tags, .. } = name;
    let period = (Time(print_reading("-at", time).first), Time(time.last));
    let (since, until) = period;
    if since > Time::now() {
        return Err(Failure::unknown(Failure::new(format!(
            "The time {} UTC is in the future",
            since.utc().format("%F %T")
        ))));
    }
    let request = Request::get("/v1/health/history/instances").with("stale", "").with("dc", datacenter);
    let request =
        request.with("service", service).with("since", since.to_string()).with("until", until.to_string());
    let response = match client.ok(request.with_any("tag", tags)).await {
        Err(ClientError::Status(404, _)) => {
            let text =
                "The agent or its server keeps no history of health; it needs a newer version of lictor";
            return Err(Failure::unknown(Failure::new(text)));
        }
        response => response.context("Error reading the history").map_err(Failure::unknown)?,
    };
    let list: InstanceList =
        response.read().context("Error reading the history").map_err(Failure::unknown)?;
    if list.total == 0 {
        check_known(client, name).await.map_err(Failure::unknown)?;
    }
    if is_json {
        print_json(&response.body)?;
    } else {
        print(describe_outages(&list, name, period))?;
    }
    if list.instances.iter().any(|instance| was_out(instance, period)) {
        return Err(Failure::silent(1));
    }
    if list.since > since || !list.gaps.is_empty() {
        return Err(Failure::silent(2));
    }
    if list.total == 0 { Err(Failure::silent(1)) } else { Ok(()) }
}

/// Fails if neither the catalog nor the history has the service of a name.
async fn check_known(client: &Client, name: &Explanation) -> Outcome {
    let Explanation { service, datacenter, suggestions, .. } = name;
    let request = Request::get("/v1/health/history").with("stale", "").with("dc", datacenter);
    let list: EventList = client
        .read(request.with("service", service).with("limit", "1"))
        .await
        .context("Error reading the history")?;
    if name.instances_total > 0 || !list.events.is_empty() {
        return Ok(());
    }
    let advice = suggestions.first().map(|name| format!(" Did you mean {name}?")).unwrap_or_default();
    Err(Failure::new(format!(
        "Neither the catalog nor the history of {datacenter} has a service {service}.{advice}"
    )))
}

/// Returns the sentence for a gap, without a full stop. Times near `near` have no date.
pub fn describe_gap(Gap { from, until, reason }: &Gap, near: Time) -> String {
    format!("the history has a gap from {} to {} UTC: {reason}", from.short(near), until.short(near))
}

fn describe_outages(list: &InstanceList, name: &Explanation, (since, until): (Time, Time)) -> String {
    let datacenter = &name.datacenter;
    let service =
        name.tags.iter().fold(name.service.clone(), |text, tag| format!("{text} with the tag {tag}"));
    let is_minute = until.0 - since.0 >= Time::SECOND;
    let asked = since.utc().format(if is_minute { "in the minute %F %R UTC" } else { "at %F %T UTC" });
    let begins = format!("begins at {} UTC", list.since.utc().format("%F %T"));
    if list.since > until {
        return format!("It is not known what was out {asked}: the history {begins}.");
    }
    let out = list.instances.iter().filter(|instance| was_out(instance, (since, until))).count();
    let is_cut = list.instances.len() < list.total
        && list.instances.last().is_some_and(|last| !last.outages.is_empty());
    let mut parts = vec![match list.total {
        0 => format!("The service {service} had no instance in the datacenter {datacenter} {asked}."),
        total => format!(
            "{}{out} of {} of the service {service} in the datacenter {datacenter} {} out {asked}.",
            if is_cut { "At least " } else { "" },
            count(total, "instance"),
            if out == 1 || total == 1 { "was" } else { "were" },
        ),
    }];
    // The end of an outage may be some minutes after the asked time.
    let near = Time(until.0 + 15 * Time::MINUTE);
    let mut rows = vec!["Instance\tNode\tStatus\tFrom\tUntil\tWhy".to_string()];
    for InstanceHistory { instance, node, outages, registered, .. } in &list.instances {
        for outage in outages {
            let from = outage.from.short(near) + if outage.is_approximate { " or earlier" } else { "" };
            let is_removed = registered.iter().any(|period| period.until == outage.until);
            let ending = if is_removed { ", then removed" } else { "" };
            let end = outage.until.map_or("-".into(), |until| until.short(near) + ending);
            let cells = [&**instance, &**node, outage.status.as_str(), &from, &end, &why(outage)];
            rows.push(cells.map(|cell| cell.replace('\t', " ")).join("\t"));
        }
    }
    parts.extend((rows.len() > 1).then(|| table(&rows)));
    let mut notes = Vec::from_iter((list.since > since).then(|| format!("Note: the history {begins}.")));
    for InstanceHistory { instance, node, .. } in
        list.instances.iter().filter(|instance| !instance.kept.is_empty()).take(NOTES_MAX)
    {
        notes.push(format!("Note: lictor-below-min kept {instance:?} on {node:?} in DNS while too few instances were healthy."));
    }
    notes.extend(list.gaps.iter().map(|gap| format!("Note: {}.", describe_gap(gap, near))));
    parts.extend((!notes.is_empty()).then(|| notes.join("\n")));
    parts.join("\n\n")
}

fn why(Outage { name, cause, output, changes, .. }: &Outage) -> String {
    let cause = match cause {
        ChangeCause::Host => "the host failed".into(),
        ChangeCause::Removal => name.to_string(),
        ChangeCause::Maintenance => "maintenance".into(),
        _ => format!("the check {name:?}"),
    };
    let flapping = if *changes > 0 { format!(", flapping with {changes} changes") } else { String::new() };
    format!("{cause}{flapping}{}{output}", if output.is_empty() { "" } else { ": " })
}

fn was_out(instance: &InstanceHistory, (since, until): (Time, Time)) -> bool {
    instance.outages.iter().filter(|outage| outage.status == Level::Critical).any(|outage| {
        let end = outage.until.unwrap_or(until).min(until);
        let covers = |kept: &Period| {
            kept.from <= Some(outage.from.max(since)) && kept.until.is_none_or(|last| last >= end)
        };
        !instance.kept.iter().any(covers)
    })
}

/// Returns the check that has had the worst status for the longest time, unless all pass.
fn first_failure<'a>(checks: &[&'a CheckHistory]) -> Option<&'a CheckHistory> {
    let failing = checks.iter().copied().filter(|check| check.status != Level::Passing);
    failing.min_by_key(|check| (std::cmp::Reverse(check.status), check.since))
}

fn most_flapping<'a>(checks: &[&'a CheckHistory]) -> Option<&'a CheckHistory> {
    checks.iter().copied().filter(|check| check.flaps > 0).max_by_key(|check| check.flaps)
}

fn state(check: &CheckHistory) -> &'static str {
    if is_maintenance_id(&check.check) { "in maintenance" } else { check.status.as_str() }
}

fn since(check: &CheckHistory, now: Time, zone: &str) -> String {
    format!("since {}{zone}{}", check.since.short(now), if check.is_approximate { " or earlier" } else { "" })
}

fn flaps(check: &CheckHistory) -> String {
    format!("{} changes in 10 minutes", check.flaps)
}
