//! The token of a request together with its rules, and the error for a missing right.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ANONYMOUS, AclRefusal, Authorizers, HostIdentity, Need, OwnedRight, Token};
use crate::{
    Catalog, Command, OpError, Query, Register, Text,
    acl::{
        Authorizer, Decision, DefaultPolicy, Level, Match, NamedRules, Operation, Resource, Right, Rule,
        Rules, RulesError,
    },
    table::{Reader, Record},
};

/// What the caller of a request may do. Clones belong to the same request and share `is_filtered`.
#[derive(Clone)]
pub struct Authorization {
    token: Arc<Token>,
    /// Replaces the accessor ID in errors if the token is not in the catalog.
    name: Option<Text>,
    authorizer: Arc<Authorizer>,
    /// Whether a list lacks objects because the caller may not read them.
    is_filtered: Arc<AtomicBool>,
}

/// Identifies what a token may read. It is the same for tokens that may read the same objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadScope {
    /// Digest of the rules for nodes and services. Nil if the token may read all of them.
    pub services: Uuid,
    /// Digest of the rules for prepared queries, and for other tables in replicas that depend on more than the rules for
    /// nodes and services. Nil if the token may read all their records.
    pub queries: Uuid,
}

/// Reason why a request is rejected. The texts equal Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error("Permission denied: token with AccessorID '{accessor}' lacks permission {right}")]
    Token { accessor: Text, right: String },
    #[error(
        "Permission denied: anonymous token lacks permission {0}. The anonymous token is used implicitly when a request does not specify a token."
    )]
    Anonymous(String),
    /// The object does not exist, so it is not known which right the caller needs.
    #[error("{0}")]
    Unknown(String),
}

/// Reason why the rights of a token cannot be determined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    Refused(#[from] AclRefusal),
    #[error("the rules of the token cannot be used: {0}")]
    Rules(#[from] RulesError),
    #[error("a server has sent a token without {0}")]
    MissingRow(String),
    /// A server was reached, but the token was not looked up. Another attempt may succeed.
    #[error("failed to request the permissions of the token: {0}")]
    Lookup(String),
}

impl TokenError {
    /// Returns whether no valid token has the secret. Otherwise the token exists, but cannot be used.
    pub fn is_unknown_token(&self) -> bool {
        matches!(self, TokenError::Refused(AclRefusal::NotFound | AclRefusal::NotBootstrapped))
    }
}

/// Returns whether a registration is on the node of a host, and puts only a listed name into the mesh.
fn is_own(host: &HostIdentity, register: &Register) -> bool {
    let is_allowed = register.service.as_ref().is_none_or(|service| match service.mesh_name() {
        Some(name) => host.lists(name),
        None => !service.is_proxy(),
    });
    is_allowed && register.node.name.eq_ignore_ascii_case(&host.node)
}

impl Authorizers {
    /// Finds the rules of a token in a catalog.
    ///
    /// # Errors
    /// If its rules cannot be parsed.
    pub fn authorize_token(
        &mut self,
        catalog: &Catalog,
        token: Arc<Token>,
    ) -> Result<Authorization, TokenError> {
        let authorizer = self.get(catalog, &token)?;
        Ok(Authorization { token, name: None, authorizer, is_filtered: Arc::default() })
    }
}

impl Authorization {
    /// Replaces the accessor ID in errors if the rights of a token are not known because no server answers.
    pub const NO_SERVER: &str = "primary-dc-down";

    /// Returns the authorization of a caller that has no rights, whatever the default policy is.
    pub fn without_rights() -> Authorization {
        let authorizer = Arc::new(Authorizer::new(&[], DefaultPolicy::Deny));
        Authorization { token: Arc::default(), name: None, authorizer, is_filtered: Arc::default() }
    }

    /// Returns what the owner of an agent's recovery token may do: administer the agent on this node, and list all
    /// nodes.
    pub fn of_recovery_token(node: &str) -> Authorization {
        Authorization::of_own_agent(node, &[])
    }

    /// Returns what the token of a host may do at its own agent while no server describes it. Beyond the rights of the
    /// recovery token, it may change its node and read services. The replica has only those that it may read anyway.
    pub fn of_own_host(node: &str) -> Authorization {
        let further = [
            (Resource::Node, Match::Exact, node, Level::Write),
            (Resource::Service, Match::Prefix, "", Level::Read),
            (Resource::Query, Match::Prefix, "", Level::Read),
        ];
        let host = HostIdentity { node: node.into(), ..HostIdentity::default() };
        let token = Token { host: Some(host.into()), ..Token::default() };
        Authorization { token: token.into(), ..Authorization::of_own_agent(node, &further) }
    }

    fn of_own_agent(node: &str, further: &[(Resource, Match, &str, Level)]) -> Authorization {
        let rule = |&(resource, matches, name, level): &(Resource, Match, &str, Level)| Rule {
            resource,
            matches,
            name: name.into(),
            level,
            intentions: None,
        };
        let basic = [
            (Resource::Agent, Match::Exact, node, Level::Write),
            (Resource::Node, Match::Prefix, "", Level::Read),
        ];
        let rules = Rules(basic.iter().chain(further).map(rule).collect());
        let name = Text::from(format!("agent-recovery:{node}"));
        let rules = NamedRules { policy: name.clone(), rules: rules.into() };
        let authorizer = Arc::new(Authorizer::new(&[rules], DefaultPolicy::Deny));
        Authorization { token: Arc::default(), name: Some(name), authorizer, is_filtered: Arc::default() }
    }

    /// Returns the authorization of a caller for which only the default policy is known. `name` appears in errors
    /// instead of an accessor ID.
    pub fn by_default(default_policy: DefaultPolicy, name: &str) -> Authorization {
        let authorizer = Arc::new(Authorizer::new(&[], default_policy));
        let (token, is_filtered) = (Arc::default(), Arc::default());
        Authorization { token, name: Some(name.into()), authorizer, is_filtered }
    }

    /// Returns the token of the request, which may be the anonymous one.
    pub fn token(&self) -> &Arc<Token> {
        &self.token
    }

    /// Returns whether no server has described the token, so that only a default policy applies.
    pub fn is_unchecked(&self) -> bool {
        self.name.as_deref() == Some(Authorization::NO_SERVER)
    }

    pub fn is_anonymous(&self) -> bool {
        self.name.is_none() && (self.token.accessor == ANONYMOUS || self.token.accessor.is_nil())
    }

    pub fn may(&self, right: &Right<'_>) -> bool {
        self.decide(right).allowed
    }

    /// Returns whether the caller has a right, and the rule that decides it.
    pub fn decide(&self, right: &Right<'_>) -> Decision<'_> {
        self.authorizer.may(right)
    }

    /// Returns whether the caller has a right to all objects of a resource, whatever their names are.
    pub fn may_all(&self, resource: Resource, operation: Operation) -> bool {
        self.authorizer.may_all(resource, operation)
    }

    /// Returns whether the caller may read all nodes and services.
    pub fn may_read_services(&self) -> bool {
        [Resource::Node, Resource::Service].iter().all(|resource| self.may_all(*resource, Operation::Read))
    }

    /// Returns whether the caller may read no service, or no node. Each instance needs both rights.
    pub fn may_read_no_instance(&self) -> bool {
        [Resource::Node, Resource::Service]
            .iter()
            .any(|resource| self.allowing_rules(*resource).next().is_none())
    }

    /// Returns which nodes, services and prepared queries the caller may read.
    pub fn read_scope(&self) -> ReadScope {
        let [services, queries] = *self.authorizer.read_digests.get_or_init(|| {
            let services = vec![Reader::Each(Resource::Node), Reader::Each(Resource::Service)];
            [services, Reader::beyond_services()].map(|readers| self.read_digest(&readers))
        });
        ReadScope { services, queries }
    }

    /// Returns which nodes and services the caller may read, together with all records that depend on other rights.
    pub fn service_scope(&self) -> ReadScope {
        ReadScope { queries: Uuid::nil(), ..self.read_scope() }
    }

    /// Returns the names of all objects of a resource that the caller may read. `None` if a prefix permits reading.
    pub(crate) fn readable_names(&self, resource: Resource) -> Option<Vec<&str>> {
        self.allowing_rules(resource)
            .map(|(name, matches)| (matches == Match::Exact).then_some(name))
            .collect()
    }

    /// Returns prefixes that include the names of all objects of a resource that the caller may read.
    pub fn readable_prefixes(&self, resource: Resource) -> Vec<&str> {
        self.allowing_rules(resource).map(|(name, _)| name).collect()
    }

    /// Returns the rules that decide which objects of a resource the caller may read, see [`Authorizer::read_rules`].
    pub(crate) fn read_rules(&self, resource: Resource) -> Vec<(&str, Match, bool)> {
        self.authorizer.read_rules(resource)
    }

    /// Returns the rules that permit reading objects of a resource.
    fn allowing_rules(&self, resource: Resource) -> impl Iterator<Item = (&str, Match)> {
        let rules = self.authorizer.read_rules(resource);
        // A rule for the empty prefix replaces the default, which comes first.
        let has_default = !matches!(rules.get(1), Some(("", Match::Prefix, _)));
        let rules = rules.into_iter().skip(usize::from(!has_default));
        rules.filter_map(|(name, matches, is_allowed)| is_allowed.then_some((name, matches)))
    }

    /// Returns a digest of the rules that decide about these kinds of rights. Nil if the caller has all of them.
    fn read_digest(&self, readers: &[Reader]) -> Uuid {
        if readers.iter().all(|reader| reader.is_met_by(self)) {
            return Uuid::nil();
        }
        let (mut flags, mut resources) = (Vec::new(), Vec::new());
        for reader in readers {
            match *reader {
                Reader::Everyone => {}
                Reader::Each(resource) => resources.push(resource),
                Reader::All(..) => flags.push(u8::from(reader.is_met_by(self))),
            }
        }
        let mut digest = Context::new(&SHA256);
        // Agents store the digests, and those of version 4 always start with one flag.
        digest.update(if flags.is_empty() { &[0] } else { &flags });
        for resource in resources {
            for (name, matches, is_allowed) in self.authorizer.read_rules(resource) {
                digest.update(&(name.len() as u64).to_le_bytes());
                digest.update(name.as_bytes());
                digest.update(&[u8::from(matches == Match::Exact), u8::from(is_allowed)]);
            }
            digest.update(&u64::MAX.to_le_bytes());
        }
        let (mut id, digest) = ([0; 16], digest.finish());
        id.copy_from_slice(&digest.as_ref()[..16]);
        Uuid::from_bytes(id)
    }

    /// Returns whether a list may contain an object. If not, the response says that the list is incomplete.
    pub fn may_list(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        let is_allowed = self.may(&Right::new(resource, Operation::Read, name));
        if !is_allowed {
            self.mark_as_filtered();
        }
        is_allowed
    }

    /// Makes the response say that a list is incomplete.
    pub fn mark_as_filtered(&self) {
        self.is_filtered.store(true, Ordering::Relaxed);
    }

    /// Returns whether a list may contain a prepared query. Those without a name need the right `acl:write`.
    pub fn may_list_query(&self, query: &Query) -> bool {
        self.may_list_with(query.right(Operation::Read))
    }

    /// # Errors
    /// If the caller lacks the right.
    pub fn check(&self, right: &Right<'_>) -> Result<(), Denied> {
        match (right.resource, right.operation) {
            _ if self.may(right) => Ok(()),
            (Resource::Service, Operation::Write) => {
                Err(self.with_advice_for_host(self.denied(right), &String::from_utf8_lossy(right.name)))
            }
            _ => Err(self.denied(right)),
        }
    }

    /// Adds how to allow a service, if the caller is a host that may not run it in the mesh.
    fn with_advice_for_host(&self, denied: Denied, service: &str) -> Denied {
        match (denied, self.token.host.as_ref().and_then(|host| host.command_that_allows(service))) {
            (Denied::Token { accessor, right }, Some(command)) => Denied::Token {
                accessor,
                right: format!("{right}; to allow it, run `{command}` on the host with admin.token"),
            },
            (denied, _) => denied,
        }
    }

    /// Checks a right to all objects of a resource, whatever their names are.
    ///
    /// # Errors
    /// If the caller lacks the right to some of them.
    pub fn check_all(&self, resource: Resource, operation: Operation) -> Result<(), Denied> {
        match self.may_all(resource, operation) {
            true => Ok(()),
            false => Err(self.denied(&Right::new(resource, operation, ""))),
        }
    }

    /// Checks a right to at least one object of a resource.
    ///
    /// # Errors
    /// If the caller has the right to none. The error names no object.
    pub fn check_any(&self, resource: Resource, operation: Operation) -> Result<(), Denied> {
        match self.authorizer.may_any(resource, operation) {
            true => Ok(()),
            false => Err(self.denied(&format!("'{resource}:{}' on any {resource}", operation.as_str()))),
        }
    }

    /// Returns the first right in [`Need::any_of`] that the caller has.
    ///
    /// # Errors
    /// If the caller has none of the possible rights.
    pub fn meet(&self, need: &Need) -> Result<OwnedRight, Denied> {
        let is_met = |right: &&OwnedRight| self.may(&right.borrowed()) && !self.is_only_for_agent(right);
        let met = need.any_of.iter().find(is_met);
        met.cloned().ok_or_else(|| match (&need.unknown, need.any_of.last()) {
            (Some(text), _) => Denied::Unknown(text.clone()),
            (None, Some(right)) => self.denied(&right.borrowed()),
            (None, None) => Denied::Unknown("Permission denied".into()),
        })
    }

    /// Like [`Authorization::meet`], for a command that an agent sends for itself. With the token of its host, it may
    /// register services on its own node.
    ///
    /// # Errors
    /// If the agent has none of the possible rights.
    pub fn meet_as_agent(&self, need: &Need, command: &Command) -> Result<OwnedRight, Denied> {
        match (&self.token.host, command, &need.any_of[..]) {
            (Some(host), Command::Register(register), [right])
                if self.is_only_for_agent(right)
                    && is_own(host, register)
                    && str::from_utf8(&right.name).is_ok_and(|name| host.may_register(name)) =>
            {
                Ok(right.clone())
            }
            (Some(host), Command::Register(register), [right])
                if self.is_only_for_agent(right) && register.node.name.eq_ignore_ascii_case(&host.node) =>
            {
                let name = register.service.as_ref().map_or("", |it| it.mesh_name().unwrap_or(&it.name));
                self.meet(need).map_err(|denied| self.with_advice_for_host(denied, name))
            }
            _ => self.meet(need),
        }
    }

    /// Checks the right to register a service through the API.
    ///
    /// # Errors
    /// If the caller lacks it. The token of a host always does.
    pub fn check_registration(&self, service: &str) -> Result<(), Denied> {
        let any_of = vec![OwnedRight::new(Resource::Service, Operation::Write, service)];
        self.meet(&Need { at: 0, any_of, unknown: None }).map(drop)
    }

    /// Returns whether the caller is a host, and the right is to write a service.
    fn is_only_for_agent(&self, right: &OwnedRight) -> bool {
        self.token.host.is_some()
            && (right.resource, right.operation) == (Resource::Service, Operation::Write)
    }

    /// Returns the operations of a transaction with these needs for which the caller lacks a right.
    pub fn denied_ops(&self, needs: &[Need]) -> Vec<OpError> {
        let denied = needs.iter().filter_map(|need| Some((need.at, self.meet(need).err()?)));
        denied.map(|(at, denied)| OpError { at, what: denied.to_string(), is_stale: false }).collect()
    }

    /// Returns whether the caller may read no node and no service.
    pub fn reads_no_records(&self) -> bool {
        [Resource::Node, Resource::Service]
            .into_iter()
            .all(|resource| !self.authorizer.may_read_any(resource))
    }

    /// Returns whether a list lacks objects because the caller may not read them.
    pub fn is_filtered(&self) -> bool {
        self.is_filtered.load(Ordering::Relaxed)
    }

    /// Returns the rights `current` for the same request, after it has waited. `is_filtered` remains shared.
    #[must_use]
    pub fn renewed(&self, current: Authorization) -> Authorization {
        Authorization { is_filtered: self.is_filtered.clone(), ..current }
    }

    /// Returns the same rights with a separate `is_filtered`, so that other clones do not report the objects that are
    /// left out.
    #[must_use]
    pub fn with_new_flag(&self) -> Authorization {
        Authorization { is_filtered: Arc::default(), ..self.clone() }
    }

    fn denied(&self, right: &dyn std::fmt::Display) -> Denied {
        match self.is_anonymous() {
            true => Denied::Anonymous(right.to_string()),
            false => {
                let name = self.name.clone();
                let accessor = name.unwrap_or_else(|| self.token.accessor_text().into());
                Denied::Token { accessor, right: right.to_string() }
            }
        }
    }
}
