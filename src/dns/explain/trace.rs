//! Records how a response is built: what the queried name means, and for each instance of the service whether it is in
//! the response, and why not. Only explanations need this, so the responder usually has no [`Trace`].

use std::{net::IpAddr, ptr, sync::Arc};

use ahash::AHashSet;

use crate::{
    explain::suggestions,
    fast,
    protocol::{
        Data, Owner, RawRecord,
        message::kind,
        raw_record::{name_at, records},
    },
    respond::{
        AddressKind, AnswerContext, DatacenterLabels, Lookup, Name, NamePart, address, answer::wanted_tags,
    },
};
use lictor_catalog::{
    Access, AnswerRank, Catalog, Criteria, DnsRoute, DnsTarget, Exclusion, Instance, InstanceHealth, Query,
    Text, View, fold,
};

/// Receives the data from which a responder builds a response.
pub struct Trace {
    /// The catalog as the client of the explanation may read it. `None` if only the meaning of the name is needed.
    reader: Option<View>,
    /// What the answer section of the response contains.
    answers: AHashSet<AnswerData>,
    /// Whether the answer section has records other than CNAMEs.
    has_data: bool,
    /// One element for each datacenter that the responder searched. The response comes from the last one.
    pub findings: Vec<Finding>,
    /// Number of findings before the current target of traffic rules.
    target_start: usize,
    /// What the policy of the service has found.
    pub shares: Vec<ShareNote>,
    /// Whether the policy selects the instances. The response then comes from all findings.
    pub is_by_policy: bool,
    /// The worst rank of the instances that the policy returns from the current group.
    worst: AnswerRank,
}

/// The numbers of instances that a policy has counted or added, in words.
pub struct ShareNote {
    pub text: String,
    /// Whether it says that too few instances are healthy.
    pub is_too_few: bool,
}

/// What a name means in one datacenter, and the instances to which it refers.
pub struct Finding {
    pub subject: Subject,
    /// The named port in the name, in lower case.
    pub port: Option<String>,
    pub datacenter: Text,
    /// Whether this is not the datacenter of this agent.
    pub is_elsewhere: bool,
    /// Whether the response comes from the replica from before the servers lost their data.
    pub is_former: bool,
    /// Whether all instances that the response may contain are on failed hosts, so that none is left out.
    pub has_only_failed_hosts: bool,
    /// Whether the response may contain an instance on a silent host.
    pub keeps_silent_host: bool,
    /// The prepared query with this name.
    pub query: Option<Arc<Query>>,
    /// The target of traffic rules to which the instances belong.
    pub target: Option<DnsTarget>,
    /// The steps of the traffic rules of the name. Each of their targets has a finding after this one.
    pub steps: Vec<String>,
    /// The level that `prefer` selects and the reason, in words. `None` if it does not apply.
    pub preference: Option<String>,
    /// Empty if nothing is known about the instances.
    pub instances: Vec<(Arc<Instance>, InstanceResult)>,
    /// Whether `instances` is complete, because the catalog of the datacenter was available.
    pub has_reasons: bool,
    /// Whether the response contains instances that the reader of the explanation may not read.
    pub has_unreadable: bool,
    /// Whether any response for this name may contain an instance or a node that the reader may not read.
    pub may_have_unreadable: bool,
    /// The host names that the healthy instances or the node have as addresses, in wire form without the root.
    pub hosts: Vec<Vec<u8>>,
    pub addresses: AddressKind,
    /// Existing names that are similar to the queried one. Empty if that exists.
    pub suggestions: Vec<String>,
}

/// What a queried name refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Service {
        name: String,
        tag: Option<String>,
    },
    /// Instances that accept mesh connections for a service.
    MeshService(String),
    Node(String),
    Query(String),
    /// Something else, in words.
    Other(&'static str),
}

/// Whether an instance is in the response, and why not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstanceResult {
    Answered,
    Excluded(Exclusion),
    Unhealthy(InstanceHealth),
    /// The instance is healthy, but its host is silent.
    Silent,
    /// The response has no space for all instances, and contains others.
    NotChosen,
    /// The instance has no record of the queried type.
    NoRecord,
    /// The address is a host name, and the response has only the IP addresses of other instances.
    HostNotUsed,
    /// The address is a host name without records of the queried type.
    HostNotResolved,
    /// The token for DNS of this agent may not read the instance.
    Hidden,
    /// The instance is in no subset to which the traffic rules lead.
    OutsideSubsets,
    /// The instance is not in the area to which `prefer` limits the response, such as `the zone eu-1a`.
    OutsideArea(Text),
}

/// Data of a record that identify an instance.
#[derive(PartialEq, Eq, Hash)]
enum AnswerData {
    Address(IpAddr),
    /// Port and target, in lower case and without the root.
    Srv(u16, Vec<u8>),
    /// Host name in the same form.
    Cname(Vec<u8>),
}

/// Conditions that the instances in the response meet.
enum Conditions {
    Tags(Vec<Text>),
    Query(Arc<Query>),
}

impl Trace {
    /// `response` is the response that must be explained.
    pub fn new(reader: Option<View>, response: &[u8]) -> Trace {
        let records = records(response).into_iter();
        let answers: Vec<RawRecord> =
            records.filter(|(section, ..)| *section == 0).map(|(_, _, record)| record).collect();
        Trace {
            reader,
            answers: answers.iter().filter_map(|record| AnswerData::read(response, record)).collect(),
            has_data: answers.iter().any(|record| record.kind != kind::CNAME),
            findings: Vec::new(),
            target_start: 0,
            shares: Vec::new(),
            is_by_policy: false,
            worst: AnswerRank::Healthy,
        }
    }

    /// Records what a name means in this agent's datacenter, or in the datacenter `other`.
    pub fn add_name(&mut self, name: &Name, lookup: &Lookup, own: &DatacenterLabels, other: Option<&str>) {
        self.findings.push(Finding {
            subject: Subject::new(name, lookup),
            port: lookup.port().map(|port| text_of(name, port)),
            datacenter: other.unwrap_or(own.name()).into(),
            is_elsewhere: other.is_some(),
            is_former: false,
            has_only_failed_hosts: false,
            keeps_silent_host: false,
            query: None,
            target: None,
            steps: Vec::new(),
            preference: None,
            instances: Vec::new(),
            has_reasons: false,
            has_unreadable: false,
            may_have_unreadable: false,
            hosts: Vec::new(),
            addresses: AddressKind::Lan,
            suggestions: Vec::new(),
        });
    }

    /// Records for each instance of the last added name whether it is in the response, and why not.
    pub fn add_instances(&mut self, context: &AnswerContext, lookup: &Lookup) {
        let Some(finding) = self.findings.last_mut() else { return };
        (finding.addresses, finding.is_former) = (context.addresses, context.is_former);
        finding.target = context.target.cloned();
        if matches!(lookup, Lookup::Unknown | Lookup::UnknownDatacenter) && context.is_parent_of_ports() {
            finding.subject = Subject::new(context.name, &Lookup::Parent);
        }
        let port = finding.port.clone();
        if let Lookup::Node(part) = lookup
            && let Some(entry) = context.find_node(&context.text(part))
        {
            // The queried name may be the start of the node's ID.
            finding.subject = Subject::Node(entry.node().name.to_string());
            finding.hosts.extend(address::of_node(entry.node(), context.addresses).host);
            finding.may_have_unreadable =
                self.reader.as_ref().is_some_and(|reader| !reader.has_node(entry.node()));
        }
        if let Lookup::Query(part) = lookup {
            if !context.has_query(part) {
                // Only a server knows this query. A template in this replica may be the wrong one.
                return;
            }
            let found = context.prepared_query.map(|query| Arc::new(query.clone()));
            finding.query = found.or_else(|| context.catalog.find_query(&context.text(part)).ok());
        }
        let Some(reader) = &self.reader else { return };
        finding.has_reasons = true;
        let query = finding.query.clone();
        let criteria = query.as_ref().map_or(context.criteria(), |query| Criteria::Query(&query.service));
        let mut instances = candidates(reader, context, lookup, query.clone());
        let mut outside = Vec::new();
        if let Some(is_member) = context.target.filter(|it| !it.is_undefined).map(DnsTarget::selector) {
            (instances, outside) = instances.into_iter().partition(|(instance, _)| is_member(instance));
        }
        let matching = instances
            .iter()
            .filter(|(instance, exclusion)| exclusion.is_none() && is_known(reader, context, instance));
        let matching: Vec<&Instance> = matching.map(|(instance, _)| &**instance).collect();
        let keeps_failed = !self.is_by_policy
            && context.needs_last_resort(matching.iter().copied(), criteria)
            && matching.iter().any(|instance| context.judge(instance, criteria).is_last_resort());
        finding.has_only_failed_hosts = keeps_failed;
        let avoided = context.avoided(matching.iter().copied(), query.is_none().then_some(lookup), criteria);
        let (mut found, mut has_unreadable) = (Vec::new(), false);
        // A local token is not valid in other datacenters.
        let is_local_token = reader.authorization().is_some_and(|reader| reader.token().is_local);
        let is_valid = context.is_in_own_datacenter() || !is_local_token;
        finding.may_have_unreadable |= !is_valid;
        let may_be_returned = |instance: &Instance| {
            let verdict = context.judge(instance, criteria);
            verdict.answer_rank <= self.worst || verdict.is_last_resort()
        };
        for (instance, _) in
            instances.iter().filter(|(instance, exclusion)| exclusion.is_none() && may_be_returned(instance))
        {
            finding.may_have_unreadable |= !reader.has_instance(instance);
            finding
                .hosts
                .extend(address::of_instance(instance, context.query_labels(), context.addresses).host);
        }
        let mut area = None;
        if let Lookup::Service { service, .. } | Lookup::Connect(service) = lookup
            && !self.is_by_policy
        {
            let choice = context.choose_area(&context.text(service), &matching, &avoided);
            // The reason has the numbers of instances.
            let readable = matching.iter().filter(|it| is_valid && reader.has_instance(it)).count();
            finding.preference = choice.describe(readable == matching.len()).filter(|_| readable > 0);
            area = choice.area().map(|area| (area, Text::from(area.to_string())));
        }
        for (instance, exclusion) in instances {
            let verdict = context.judge(&instance, criteria);
            let is_returned = verdict.answer_rank <= self.worst || keeps_failed && verdict.is_last_resort();
            let result = match exclusion {
                None if !is_returned => InstanceResult::Unhealthy(verdict),
                exclusion => {
                    self.result(reader, context, &as_answered(&instance, port.as_deref()), exclusion)
                }
            };
            let is_usable = matches!(
                result,
                InstanceResult::NotChosen | InstanceResult::NoRecord | InstanceResult::HostNotUsed
            );
            let result = match &area {
                _ if is_usable && avoided.contains(&instance) => InstanceResult::Silent,
                Some((area, name)) if is_usable && !area.contains(&instance) => {
                    InstanceResult::OutsideArea(name.clone())
                }
                _ => result,
            };
            if is_valid && reader.has_instance(&instance) {
                found.push((instance, result));
            } else {
                has_unreadable |= matches!(result, InstanceResult::Answered | InstanceResult::HostNotUsed);
            }
        }
        let outside = outside.into_iter().filter(|(instance, _)| is_valid && reader.has_instance(instance));
        found.extend(outside.map(|(instance, _)| (instance, InstanceResult::OutsideSubsets)));
        let is_ip_used =
            found.iter().any(|(_, it)| matches!(it, InstanceResult::Answered | InstanceResult::NotChosen));
        let of_instances =
            found.iter().map(|(it, _)| address::of_instance(it, context.query_labels(), context.addresses));
        let ips = of_instances.flat_map(|found| [found.v4.map(IpAddr::V4), found.v6.map(IpAddr::V6)]);
        let ips: AHashSet<IpAddr> = ips.flatten().collect();
        let is_of_host_name =
            |data: &AnswerData| matches!(data, AnswerData::Address(ip) if !ips.contains(ip));
        if !is_ip_used || self.answers.iter().any(is_of_host_name) {
            let result =
                if self.has_data { InstanceResult::Answered } else { InstanceResult::HostNotResolved };
            let hosts = found.iter_mut().filter(|(_, result)| *result == InstanceResult::HostNotUsed);
            hosts.for_each(|(_, of_host)| *of_host = result.clone());
        }
        let finding = self.findings.last_mut().expect("the name was added before");
        if found.iter().all(|(_, result)| {
            matches!(result, InstanceResult::Excluded(Exclusion::MissingTag(_) | Exclusion::MissingPort(_)))
        }) {
            finding.suggestions = suggestions::of_missing_name(context, reader, lookup);
        }
        let silent_hosts = context.silent_hosts_for(criteria);
        finding.keeps_silent_host = found.iter().any(|(instance, result)| {
            matches!(result, InstanceResult::Answered | InstanceResult::NotChosen)
                && silent_hosts.is_some_and(|hosts| hosts.contains(&instance.node))
        });
        finding.instances = found;
        finding.has_unreadable = has_unreadable;
    }

    /// Returns whether the response has an instance of the last added name.
    pub fn has_answered(&self) -> bool {
        let mut instances = self.findings.last().into_iter().flat_map(|finding| &finding.instances);
        instances.any(|(_, result)| *result == InstanceResult::Answered)
    }

    /// Returns whether the name has a last resort, but the response has other instances.
    pub(crate) fn has_skipped_last_resort(&self) -> bool {
        let last_resorts = || self.findings.iter().filter(|finding| finding.has_only_failed_hosts);
        let is_used = |finding: &Finding| {
            finding.has_unreadable
                || finding.instances.iter().any(|(_, result)| *result == InstanceResult::Answered)
        };
        !self.answers.is_empty() && last_resorts().next().is_some() && !last_resorts().any(is_used)
    }

    /// Forgets the findings, so that the query can be traced again.
    pub(crate) fn clear(&mut self) {
        let answers = std::mem::take(&mut self.answers);
        *self = Trace { answers, has_data: self.has_data, ..Trace::new(self.reader.take(), &[]) };
    }

    /// Records that the last added name has traffic rules. Returns the position of its finding.
    pub fn add_rules(&mut self, catalog: &Catalog, route: &DnsRoute) -> usize {
        if let (Some(finding), Some(reader)) = (self.findings.last_mut(), &self.reader) {
            (finding.steps, finding.has_reasons) = (catalog.dns_steps(route, reader), true);
            if finding.steps.is_empty() {
                finding
                    .steps
                    .push("the service has no rule for this name, so all its instances are used".into());
            }
        }
        self.target_start = self.findings.len();
        self.target_start.saturating_sub(1)
    }

    /// Records that a policy selects the instances of the last added name. Returns the position of its finding.
    pub fn start_policy(&mut self, catalog: &Catalog, route: Option<&DnsRoute>) -> usize {
        self.is_by_policy = true;
        if let Some(route) = route {
            self.add_rules(catalog, route);
        }
        if let Some(finding) = self.findings.last_mut() {
            finding.has_reasons = self.reader.is_some();
        }
        self.findings.len().saturating_sub(1)
    }

    /// Records the instances of one datacenter or target, of which a policy returns those up to the rank `worst`.
    pub fn add_group(&mut self, context: &AnswerContext, lookup: &Lookup, worst: AnswerRank) {
        let other = (!context.is_in_own_datacenter()).then(|| context.datacenter.name());
        self.add_name(context.name, lookup, &context.zones.own, other);
        self.worst = worst;
        self.add_instances(context, lookup);
    }

    /// Records that the name at a position also has records that another datacenter has sent without their instances.
    pub fn add_part(&mut self, name: usize) {
        let rights = self.reader.as_ref().and_then(|reader| reader.authorization());
        let is_limited = rights.is_some_and(|rights| !rights.may_read_services() || rights.token().is_local);
        if let Some(finding) = self.findings.get_mut(name) {
            finding.has_unreadable |= is_limited;
        }
    }

    /// Records the result for one target of the rules at the position `rules`. `datacenter` is set if it is another one.
    pub fn end_target(&mut self, rules: usize, target: &DnsTarget, datacenter: Option<&str>) {
        let found = self.findings.drain(self.target_start..).find(|finding| finding.has_reasons);
        let has =
            |result: InstanceResult| found.iter().flat_map(|it| &it.instances).any(|(_, it)| *it == result);
        let target = &DnsTarget { datacenter: datacenter.unwrap_or_default().into(), ..target.clone() };
        let step = match found.as_ref().map(Finding::healthy) {
            None => format!("this agent has no replica with the instances of {target}"),
            Some(0) if has(InstanceResult::Hidden) => {
                format!("the token for DNS may not read {target}, so it is skipped")
            }
            Some(0) if found.as_ref().is_some_and(|it| it.may_have_unreadable) => {
                format!("your token may not read the instances of {target}")
            }
            Some(0) => format!("{target} has no healthy instance, so it is skipped"),
            Some(count) => {
                let plural = if count == 1 { "" } else { "s" };
                let used = if has(InstanceResult::Answered) { "; this response comes from it" } else { "" };
                format!("{target} has {count} healthy instance{plural}{used}")
            }
        };
        if let (Some(finding), Some(reader)) = (self.findings.get_mut(rules), &self.reader) {
            finding.steps.extend(target.is_readable_by(reader).then_some(step));
            finding.may_have_unreadable |= found.is_none();
        }
        self.findings.extend(found);
        self.target_start = self.findings.len();
    }

    /// Lists each instance only once among the targets of the rules at the position `rules`, with its best result.
    pub fn end_rules(&mut self, rules: usize) {
        let mut listed = AHashSet::new();
        let rank = |result: &InstanceResult| match result {
            InstanceResult::Answered => 0,
            InstanceResult::OutsideSubsets => 2,
            _ => 1,
        };
        for best in 0..3 {
            for finding in self.findings.iter_mut().skip(rules) {
                finding
                    .instances
                    .retain(|(it, result)| rank(result) != best || listed.insert(Arc::as_ptr(it)));
            }
        }
    }

    fn result(
        &self,
        reader: &View,
        context: &AnswerContext,
        instance: &Instance,
        exclusion: Option<Exclusion>,
    ) -> InstanceResult {
        if let Some(exclusion) = exclusion {
            return InstanceResult::Excluded(exclusion);
        }
        // These are the records that the response would have if this were the only instance.
        let own = context.instances_answer(&[instance], false, 0);
        let data = own.items.iter().filter_map(|item| answer_data(context, &item.record.data));
        let hosts = own.unresolved.iter().map(|host| AnswerData::Cname(host.name.to_ascii_lowercase()));
        if data.chain(hosts).any(|data| self.answers.contains(&data)) {
            return InstanceResult::Answered;
        }
        if !is_known(reader, context, instance) {
            return InstanceResult::Hidden;
        }
        match (own.items.is_empty(), own.unresolved.is_empty()) {
            (false, _) => InstanceResult::NotChosen,
            (true, false) => InstanceResult::HostNotUsed,
            (true, true) => InstanceResult::NoRecord,
        }
    }
}

impl Finding {
    /// Returns the number of instances that are healthy, and that the DNS server may read.
    fn healthy(&self) -> usize {
        use InstanceResult::{Excluded, Hidden, OutsideSubsets, Unhealthy};
        self.instances
            .iter()
            .filter(|(_, it)| !matches!(it, Excluded(_) | Hidden | Unhealthy(_) | OutsideSubsets))
            .count()
    }
}

/// Returns the instances of the queried service, and which condition of the name they fail, apart from health.
fn candidates(
    reader: &View,
    context: &AnswerContext,
    lookup: &Lookup,
    query: Option<Arc<Query>>,
) -> Vec<(Arc<Instance>, Option<Exclusion>)> {
    let (access, service, tag) = match (lookup, &query) {
        (Lookup::Service { service, tag, .. }, _) => match context.target {
            Some(target) => (Access::Direct, target.service.to_string(), None),
            None => (Access::Direct, context.text(service), tag.as_ref()),
        },
        (Lookup::Connect(service), _) => (Access::Mesh, context.text(service), None),
        (Lookup::Query(_), Some(query)) => {
            (query.service.access(), fold(&query.service.service).into_owned(), None)
        }
        _ => return Vec::new(),
    };
    let is_own = context.is_in_own_datacenter() && !context.is_former;
    let catalog = if is_own { reader.unfiltered() } else { context.catalog };
    let known = context.catalog.service_by(access, &service);
    let Some(entry) = known.or_else(|| catalog.service_by(access, &service)) else { return Vec::new() };
    let (entry, port) =
        (fast::at_port(entry, context.name, lookup), lookup.port().map(|it| context.text(it)));
    let conditions = match query {
        Some(query) => Conditions::Query(query),
        None => Conditions::Tags(wanted_tags(entry, tag.map(|tag| context.text(tag)).as_deref())),
    };
    let reported = catalog.service_by(access, &service).map(|entry| match &conditions {
        Conditions::Query(query) => context.reported(entry, Criteria::Query(&query.service)),
        Conditions::Tags(_) => context.reported(entry, context.criteria()),
    });
    let all = reported.iter().flat_map(|entry| entry.instances());
    let exclusion = |instance: &Instance| match (&port, &conditions) {
        (Some(port), _) if instance.service.ports.named(port).is_none() => {
            Some(Exclusion::MissingPort(port.as_str().into()))
        }
        (_, Conditions::Tags(tags)) => {
            tags.iter().find(|tag| !instance.has_tag(tag)).cloned().map(Exclusion::MissingTag)
        }
        (_, Conditions::Query(query)) => {
            query.service.exclusion(instance).filter(|exclusion| *exclusion != Exclusion::Unhealthy)
        }
    };
    all.map(|instance| (instance.clone(), exclusion(instance))).collect()
}

/// Returns an instance with the port that its records have in a response for this named port.
pub fn as_answered(instance: &Arc<Instance>, port: Option<&str>) -> Arc<Instance> {
    port.and_then(|port| address::at_port(instance, port)).unwrap_or_else(|| instance.clone())
}

fn text_of(name: &Name, part: &NamePart) -> String {
    let mut text = String::new();
    name.write_text(part, &mut text);
    text
}

/// Returns whether the catalog from which DNS queries are answered has an instance.
fn is_known(reader: &View, context: &AnswerContext, instance: &Instance) -> bool {
    if !context.is_in_own_datacenter() || ptr::eq(reader.unfiltered(), context.catalog) {
        return true;
    }
    let node = context.catalog.node(&fold(&instance.node.name));
    node.is_some_and(|node| node.instance(&fold(&instance.service.id)).is_some())
}

impl AnswerData {
    /// Reads the data of a record. `None` if they identify no instance.
    fn read(message: &[u8], record: &RawRecord) -> Option<AnswerData> {
        let start = record.data.start;
        let bytes = &message[record.data.clone()];
        let name = |at: usize| name_at(message, at).map(|name| name.to_ascii_lowercase());
        match (record.kind, bytes) {
            (kind::A, _) => Some(AnswerData::Address((*bytes.first_chunk::<4>()?).into())),
            (kind::AAAA, _) => Some(AnswerData::Address((*bytes.first_chunk::<16>()?).into())),
            (kind::SRV, [_, _, _, _, high, low, _, ..]) => {
                Some(AnswerData::Srv(u16::from_be_bytes([*high, *low]), name(start + 6)?))
            }
            (kind::CNAME, _) => Some(AnswerData::Cname(name(start)?)),
            _ => None,
        }
    }
}

fn answer_data(context: &AnswerContext, data: &Data) -> Option<AnswerData> {
    match data {
        Data::Address(ip) => Some(AnswerData::Address(*ip)),
        Data::Srv { port, target, .. } => {
            let name = context.query_labels();
            let zone = &name[name.len() + 1 - context.zone_bytes..];
            let target = match target {
                Owner::Question => name.to_vec(),
                Owner::Zone => zone.to_vec(),
                Owner::InZone(labels) => [labels, zone].concat(),
                Owner::Elsewhere(labels) => labels.clone(),
            };
            Some(AnswerData::Srv(*port, target.to_ascii_lowercase()))
        }
        _ => None,
    }
}

impl Subject {
    fn new(name: &Name, lookup: &Lookup) -> Subject {
        let text = |part: &NamePart| text_of(name, part);
        match lookup {
            Lookup::Service { service, tag, .. } => {
                Subject::Service { name: text(service), tag: tag.as_ref().map(text) }
            }
            Lookup::Connect(service) => Subject::MeshService(text(service)),
            Lookup::Node(part) => Subject::Node(text(part)),
            Lookup::Query(part) => Subject::Query(text(part)),
            Lookup::Virtual(_) => Subject::Other("the virtual address of a service of the mesh"),
            Lookup::Apex => Subject::Other("the domain of the catalog itself"),
            Lookup::NameServer => Subject::Other("the addresses of the servers"),
            Lookup::Address(_) => Subject::Other("the address that the name contains"),
            Lookup::Parent => Subject::Other("a name without records, which only has names below it"),
            Lookup::Unknown => Subject::Other("nothing: no name has this form"),
            Lookup::UnknownDatacenter => Subject::Other("nothing: no datacenter has this name"),
        }
    }
}
