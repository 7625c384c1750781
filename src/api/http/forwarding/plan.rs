//! Decides which agent answers a request: this agent, the leader, a server of another datacenter, or any server if this
//! is a client agent. The module `relay` executes the decision.
//!
//! A request makes at most one hop of each kind: from a client agent to a server, from there to a server of another
//! datacenter, and from there to its leader.

use std::time::Duration;

use hyper::Method;

use crate::http::{
    response::HttpError,
    routing::{AnsweredBy, DatacenterIn, Route},
};
use lictor_catalog::Text;
use lictor_cluster::{Consistency, Repeat, Rules, Sender};

/// What is known about a request and about this agent.
pub struct Facts<'a> {
    pub method: &'a Method,
    pub sender: Sender,
    /// The consistency mode that the parameters request, or why they are invalid.
    pub consistency: Result<Consistency, HttpError>,
    /// Whether this is a blocking query.
    pub waits: bool,
    /// The datacenter that must answer, if it is not this one.
    pub other_datacenter: Option<Text>,
    /// Whether this server does not have the token of the request.
    pub has_unknown_token: bool,
    pub has_acls: bool,
    pub role: Role<'a>,
}

pub enum Role<'a> {
    Server {
        /// Returns whether this server may answer in this mode without waiting.
        may_answer: &'a dyn Fn(Consistency) -> bool,
    },
    ClientAgent {
        /// Age of the replica. `None` if there is none.
        replica_age: Option<Duration>,
        /// Whether a server sends the changes for the replica.
        follows_server: bool,
    },
}

pub enum Plan {
    /// This agent calls the handler once.
    Here,
    Reject(HttpError),
    /// The request may need another server, or another attempt.
    Relay(Way, Rules),
}

#[derive(Debug)]
pub enum Way {
    /// This server calls the handler. If it stops leading in the meantime, the new leader gets the request.
    HereFirst,
    /// The leader gets the request. A client agent sends it to any server.
    ToServer,
    /// This client agent waits for a change of its replica, and then sends the request to a server.
    AfterChange,
    /// This server sends the request to the datacenter with this name.
    ToDatacenter(Text),
}

/// Decides where a request is served.
pub fn plan(route: &Route, facts: Facts) -> Plan {
    let Facts { method, sender, waits, other_datacenter, .. } = facts;
    let (is_get, is_server) = (*method == Method::GET, matches!(facts.role, Role::Server { .. }));
    let is_for_this_agent = match route.answered_by {
        _ if route.needs_acls && !facts.has_acls => true,
        AnsweredBy::ThisAgent => true,
        AnsweredBy::EachAgent => other_datacenter.is_none(),
        AnsweredBy::EachServer => other_datacenter.is_none() && is_server,
        AnsweredBy::CurrentServer | AnsweredBy::Leader => false,
    };
    if is_for_this_agent {
        return Plan::Here;
    }
    if !is_server && other_datacenter.is_some() && route.datacenter_in == DatacenterIn::ParameterAtServer {
        return Plan::Reject(HttpError::failed("cross datacenter lock must be created at server agent"));
    }
    let consistency = match facts.consistency {
        _ if !is_get && !route.may_only_read => Consistency::Leader,
        // This server may not have the newest tokens yet, so the leader decides whether the token exists.
        Ok(mode) if facts.has_unknown_token || route.answered_by == AnsweredBy::Leader => mode.not_stale(),
        Ok(mode) => mode,
        Err(error) if is_server => return Plan::Reject(error),
        // The server reports invalid parameters.
        Err(_) => Consistency::Leader,
    };
    let way = match (facts.role, other_datacenter) {
        (Role::Server { .. }, Some(name)) => Way::ToDatacenter(name),
        (Role::Server { may_answer }, None) if !may_answer(consistency) => Way::ToServer,
        // Reads that do not wait cannot fail because of a new leader. A server that forwards a request handles failures
        // itself.
        (Role::Server { .. }, None) if sender == Sender::Server || (is_get && !waits) => return Plan::Here,
        (Role::Server { .. }, None) => Way::HereFirst,
        (Role::ClientAgent { replica_age, follows_server }, None)
            if waits && route.is_in_replica && (follows_server || accepts_age(consistency, replica_age)) =>
        {
            Way::AfterChange
        }
        (Role::ClientAgent { .. }, _) => Way::ToServer,
    };
    let repeat = route.rule(method).map_or(Repeat::Never, |(_, repeat)| repeat);
    Plan::Relay(way, Rules { consistency, sender, repeat, waits })
}

/// Returns whether a replica of this age may answer a read in this mode.
pub fn accepts_age(consistency: Consistency, replica_age: Option<Duration>) -> bool {
    matches!((consistency, replica_age), (Consistency::Stale { max_age }, Some(age)) if age <= max_age)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::routing::route_table::{Found, find};

    /// Each line has the agent, the request, further facts, and the plan.
    const CASES: &str = r#"
        follower PUT /v1/agent/service/register dc           => Here
        client   PUT /v1/acl/token no-acls                   => Here
        client   PUT /v1/acl/token                           => ToServer leader IfNotExecuted
        client   PUT /v1/event/fire/a                        => Here
        client   PUT /v1/event/fire/a dc                     => ToServer leader IfNotExecuted
        follower GET /v1/status/leader invalid               => Here
        follower GET /v1/status/leader dc                    => ToDatacenter("south") leader Always
        client   GET /v1/status/leader                       => ToServer leader Always

        leader   GET /v1/kv/a                                => Here
        leader   GET /v1/kv/a waits                          => HereFirst leader Always
        leader   GET /v1/kv/a waits from-server              => Here
        leader   GET /v1/kv/a consistent                     => ToServer consistent Always
        leader   GET /v1/kv/a dc stale                       => ToDatacenter("south") stale Always
        follower GET /v1/kv/a                                => ToServer leader Always
        follower GET /v1/kv/a stale                          => Here
        follower GET /v1/kv/a stale waits                    => HereFirst stale Always
        follower GET /v1/kv/a stale unknown-token            => ToServer leader Always
        follower GET /v1/operator/autopilot/health stale     => ToServer leader Always
        follower GET /v1/kv/a invalid                        => Reject: invalid
        client   GET /v1/kv/a invalid                        => ToServer leader Always

        leader   PUT /v1/kv/a invalid                        => HereFirst leader IfNotExecuted
        leader   PUT /v1/kv/a from-server                    => Here
        follower PUT /v1/kv/a stale                          => ToServer leader IfNotExecuted
        follower PUT /v1/txn stale                           => HereFirst stale IfNotExecuted
        follower PUT /v1/catalog/register                    => ToServer leader Always
        follower PUT /v1/snapshot                            => ToServer leader Never
        follower PUT /v1/session/create dc                   => ToDatacenter("south") leader IfNotExecuted
        client   PUT /v1/session/create dc                   => Reject: cross datacenter lock must be created at server agent

        client   GET /v1/health/service/a                    => ToServer leader Always
        client   GET /v1/health/service/a waits              => AfterChange leader Always
        client   GET /v1/health/service/a waits dc           => ToServer leader Always
        client   GET /v1/kv/a waits                          => ToServer leader Always
        cut-off  GET /v1/health/service/a waits              => ToServer leader Always
        cut-off  GET /v1/health/service/a waits stale        => AfterChange stale Always
        cut-off  GET /v1/health/service/a waits max-stale-1s => ToServer stale Always
    "#;

    #[test]
    fn requests_are_served_where_the_cases_say() {
        for case in CASES.lines().filter(|line| !line.trim().is_empty()) {
            let (given, expected) = case.split_once(" => ").expect(case);
            let words: Vec<&str> = given.split_whitespace().collect();
            let has = |word: &str| words[3..].contains(&word);
            let Found::Route(route, _) = find(words[2]) else { panic!("no route: {case}") };
            let may_answer = |mode| match mode {
                Consistency::Stale { .. } => true,
                Consistency::Leader => words[0] == "leader",
                Consistency::Consistent => false,
            };
            let replica_age = Some(Duration::from_secs(2));
            let facts = Facts {
                method: &words[1].parse().expect(case),
                sender: if has("from-server") { Sender::Server } else { Sender::Client },
                consistency: match () {
                    () if has("invalid") => Err(HttpError::bad("invalid")),
                    () if has("consistent") => Ok(Consistency::Consistent),
                    () if has("stale") => Ok(Consistency::STALE),
                    () if has("max-stale-1s") => Ok(Consistency::Stale { max_age: Duration::from_secs(1) }),
                    () => Ok(Consistency::Leader),
                },
                waits: has("waits"),
                other_datacenter: has("dc").then(|| "south".into()),
                has_unknown_token: has("unknown-token"),
                has_acls: !has("no-acls"),
                role: match words[0] {
                    "leader" | "follower" => Role::Server { may_answer: &may_answer },
                    agent => Role::ClientAgent { replica_age, follows_server: agent == "client" },
                },
            };
            let found = match plan(route, facts) {
                Plan::Here => "Here".into(),
                Plan::Reject(error) => format!("Reject: {}", error.text),
                Plan::Relay(way, rules) => {
                    format!("{way:?} {} {:?}", rules.consistency.as_str(), rules.repeat)
                }
            };
            assert_eq!(found, expected, "{given}");
        }
    }
}
