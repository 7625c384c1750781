//! Reports the registrations whose tokens lack a right, and keeps their failed instances out of the DNS responses of
//! this agent. A healthy instance causes no write, so the tokens are also checked regularly.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::sleep;

use super::{refusals::Refusal, registrations::Registrations, write_token::WriteToken};
use lictor_catalog::{
    Secret, Text,
    acl::{Operation, Resource, Right},
    fold,
};
use lictor_cluster::{DnsToken, TokenScope, now, problems::Code};
use lictor_io::{
    mutex::lock,
    supervisor::{Cause, Job},
};

/// Interval at which the tokens are checked. A client agent asks a server only when its cached rights are too old.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval is at least this time for each member, so that the load of the servers does not grow with their number.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(50);

pub(super) struct Blocked<'a> {
    registrations: &'a Registrations,
    job: Job,
    /// What the servers would refuse, according to the last check of the tokens.
    expected: Mutex<Vec<Refusal>>,
}

impl<'a> Blocked<'a> {
    pub fn new(registrations: &'a Registrations) -> Self {
        let job = registrations.cluster.supervisor().job(Code::RegistrationDenied);
        Blocked { registrations, job, expected: Mutex::default() }
    }

    /// Publishes the current refusals.
    pub fn update(&self) {
        let state = self.registrations.state.lock();
        let (local, expected) = (&state.local, lock(&self.expected));
        let left_out = local.left_out();
        let cause = |refusal: &Refusal| {
            let (id, Refusal { token, error, .. }) = (fold(&refusal.service), refusal);
            let effect = match left_out.contains(&*id) {
                true => " (the instance has failed or was removed, so this agent leaves it out of DNS)",
                false => "",
            };
            let text = format!("{} with {token}: {error}{effect}", refusal.subject());
            let service = local.service(&id).map_or(&refusal.service, |service| &service.name).to_string();
            // A service stays the same part of the work, whichever of its writes is refused.
            let part =
                if id.is_empty() { format!("check {}", refusal.check) } else { format!("service {id}") };
            (part, Cause { service, ..Cause::new(text) })
        };
        let is_registered = |it: &&Refusal| it.service.is_empty() || local.service(&it.service).is_some();
        self.job.set(expected.iter().filter(is_registered).chain(local.refusals.iter()).map(cause).collect());
        drop((expected, state));
        self.registrations.cluster.leave_out(left_out);
    }

    /// Checks the tokens of this agent and of its services regularly. Never returns.
    pub async fn check_tokens(&self) {
        let Registrations { cluster, state, .. } = self.registrations;
        if cluster.acls().is_none() {
            return std::future::pending().await;
        }
        let dns_token = DnsToken::new(cluster.tokens().clone(), true);
        let dns_job = dns_token.job(cluster.supervisor());
        loop {
            sleep(CHECK_INTERVAL.max(INTERVAL_PER_MEMBER * cluster.member_count() as u32)).await;
            if !*cluster.ready().borrow() {
                continue;
            }
            let mut expected = Vec::new();
            for (service, (token, resource, name)) in self.needed_rights() {
                let right = Right::new(resource, Operation::Write, &*name);
                let Some(error) = self.refusal(&token.secret, Some(&right)).await else { continue };
                let (check, token) = (Text::default(), token.origin);
                expected.push(Refusal { service, check, is_removal: false, token, error });
            }
            let former = std::mem::replace(&mut *lock(&self.expected), expected.clone());
            if former.iter().any(|former| expected.iter().all(|it| it.service != former.service)) {
                state.lock().local.refusals.repeat_all(now());
                state.changes.send_modify(|count| *count += 1);
            }
            self.update();
            // Otherwise, the replica or the server notices an invalid token sooner.
            if cluster.replica().is_some_and(|replica| replica.bytes_max() == 0) {
                match self.refusal(&dns_token.get(), None).await {
                    Some(error) => dns_job.failed(dns_token.cause(&error)),
                    None => dns_job.succeeded(),
                }
            }
        }
    }

    /// Returns each token with what it must be allowed to write, by the ID of its service. The node has an empty ID.
    fn needed_rights(&self) -> BTreeMap<Text, (WriteToken, Resource, Text)> {
        let Registrations { cluster, state, .. } = self.registrations;
        let (local, tokens) = (&state.lock().local, cluster.tokens());
        let services = local.services().filter_map(|(id, it)| {
            Some((it.id.clone(), (local.token_of_service(id, tokens)?, Resource::Service, it.name.clone())))
        });
        let node = (WriteToken::own(tokens), Resource::Node, cluster.identity().node_name.clone());
        services.chain([(Text::default(), node)]).collect()
    }

    /// Returns why a token is unknown or lacks a right. `None` also if no server can say it.
    async fn refusal(&self, secret: &Secret, right: Option<&Right<'_>>) -> Option<String> {
        match self.registrations.cluster.token_resolver().authorize(secret, TokenScope::Catalog).await {
            Ok(rights) => {
                let (rights, right) = (rights.filter(|it| !it.is_unchecked())?, right?);
                let service = str::from_utf8(right.name).ok().filter(|_| right.resource == Resource::Service);
                match rights.token().host.as_ref().zip(service) {
                    Some((host, service)) if host.may_register(service) => None,
                    _ => Some(rights.check(right).err()?.to_string()),
                }
            }
            Err(error) => error.is_unknown_token().then(|| error.to_string()),
        }
    }
}
