//! Compiles the rules of tokens, and keeps the results. Tokens with the same policies and identities share one result.
//! Tokens that have only their large policies in common share the tables of the resources without further rules.

use std::{
    collections::HashMap,
    hash::{Hash, Hasher},
    sync::{Arc, Weak},
};

use uuid::Uuid;

use super::{HostIdentity, Policy, PolicyTemplate, Token};
use crate::{
    Catalog, Text,
    acl::{
        Authorizer, DefaultPolicy, NamedRules, Rules, RulesError, node_identity_rules, service_identity_rules,
    },
};

/// The compiled rules of the tokens that are in use.
pub struct Authorizers {
    /// Policies and identities for other datacenters have no effect.
    datacenter: Text,
    default_policy: DefaultPolicy,
    compiled: HashMap<Vec<Source>, Compiled, ahash::RandomState>,
    /// Sum of the sizes of all entries in `compiled`.
    size: usize,
    /// The version of each policy that was seen last.
    policies: HashMap<Uuid, Weak<Policy>, ahash::RandomState>,
    /// Number of entries that were evicted.
    evictions: usize,
    /// Number of entries at which those of deleted tokens are removed.
    cleanup_at: usize,
}

/// Origin of some of a token's rules.
#[derive(Clone, PartialEq, Eq)]
enum Source {
    Policy(Arc<Policy>),
    ServiceIdentity(Text),
    NodeIdentity(Text),
    Templated(PolicyTemplate, Text),
    Host(Arc<HostIdentity>),
}

struct Compiled {
    authorizer: Arc<Authorizer>,
    /// Memory that only this entry needs, as a number of rules.
    size: usize,
    /// One token with these rules. `None` for large policies alone, on which other entries build.
    token: Option<Weak<Token>>,
}

/// Maximum size of all entries, as a number of rules. Beyond it, single entries are evicted.
const SIZE_MAX: usize = 250_000;
/// Size of an entry without rules.
const ENTRY_SIZE: usize = 8;
/// Number of entries below which none is evicted, whatever their size is.
const ENTRIES_MIN: usize = 1024;
/// Policies with a text of at least this size are compiled separately from the other rules of a token.
const LARGE_POLICY_BYTES: usize = 1024;

impl Authorizers {
    pub fn new(datacenter: Text, default_policy: DefaultPolicy) -> Authorizers {
        let (compiled, policies) = Default::default();
        Authorizers {
            datacenter,
            default_policy,
            compiled,
            size: 0,
            policies,
            evictions: 0,
            cleanup_at: ENTRIES_MIN,
        }
    }

    /// Returns the merged rules of a token, as they are in this catalog. They are compiled only after a change.
    ///
    /// # Errors
    /// If this version cannot parse the rules of a policy. The token must then have no rights, because a rule that
    /// denies something could be missing.
    pub fn get(&mut self, catalog: &Catalog, token: &Arc<Token>) -> Result<Arc<Authorizer>, RulesError> {
        let sources = self.sources(catalog, token);
        if let Some(known) = self.compiled.get_mut(&sources) {
            if known.is_unused() {
                known.token = Some(Arc::downgrade(token));
            }
            return Ok(known.authorizer.clone());
        }
        if self.compiled.len() >= self.cleanup_at {
            let unused = self.compiled.extract_if(|_, compiled| compiled.is_unused());
            self.size -= unused.map(|(_, compiled)| compiled.size).sum::<usize>();
            self.cleanup_at = ENTRIES_MIN.max(self.compiled.len() + self.compiled.len() / 2);
        }
        let authorizer = self.compile(&sources)?;
        if let Some(new) = self.compiled.get_mut(&sources).filter(|_| !sources.iter().all(Source::is_large)) {
            new.token = Some(Arc::downgrade(token));
        }
        Ok(authorizer)
    }

    /// Returns an equal policy that is in memory already, or else this one. If the policy has changed, the entries with
    /// its former version are removed.
    pub(super) fn share(&mut self, policy: &Arc<Policy>) -> Arc<Policy> {
        match self.policies.get(&policy.id).and_then(Weak::upgrade) {
            Some(known) if known == *policy => return known,
            Some(former) => {
                let former = Source::Policy(former);
                let outdated = self.compiled.extract_if(|sources, _| sources.contains(&former));
                self.size -= outdated.map(|(_, compiled)| compiled.size).sum::<usize>();
            }
            None => self.policies.retain(|_, policy| policy.strong_count() > 0),
        }
        self.policies.insert(policy.id, Arc::downgrade(policy));
        policy.clone()
    }

    /// Returns the policies and identities of a token and its roles that apply in this datacenter. Large policies come
    /// first.
    fn sources(&self, catalog: &Catalog, token: &Token) -> Vec<Source> {
        let is_here = |datacenter: &Text| datacenter.eq_ignore_ascii_case(&self.datacenter);
        let is_valid = |datacenters: &[Text]| datacenters.is_empty() || datacenters.iter().any(is_here);
        let roles = token.roles.iter().filter_map(|id| catalog.role(*id));
        let mut sources = Vec::new();
        for links in [&token.links].into_iter().chain(roles.map(|role| &role.links)) {
            let policies = links.policies.iter().filter_map(|id| catalog.policy(*id));
            sources.extend(policies.filter(|own| is_valid(&own.datacenters)).cloned().map(Source::Policy));
            let services = links.services.iter().filter(|own| is_valid(&own.datacenters));
            sources.extend(services.map(|own| Source::ServiceIdentity(own.service.clone())));
            let nodes = links.nodes.iter().filter(|own| is_here(&own.datacenter));
            sources.extend(nodes.map(|own| Source::NodeIdentity(own.node.clone())));
            let templated = links.templated.iter().filter(|own| is_valid(&own.datacenters));
            sources.extend(templated.map(|own| Source::Templated(own.template, own.name.clone())));
        }
        let host = token.host.clone().filter(|host| host.is_for_replication || is_here(&host.datacenter));
        sources.extend(host.map(Source::Host));
        sources.sort_by_key(|source| match source {
            Source::Policy(policy) => (!source.is_large(), Some(policy.id)),
            Source::ServiceIdentity(_)
            | Source::NodeIdentity(_)
            | Source::Templated(..)
            | Source::Host(_) => (true, None),
        });
        sources.dedup();
        sources
    }

    fn compile(&mut self, sources: &[Source]) -> Result<Arc<Authorizer>, RulesError> {
        if let Some(known) = self.compiled.get(sources) {
            return Ok(known.authorizer.clone());
        }
        let share = |source: &Source| match source {
            Source::Policy(policy) => Source::Policy(self.share(policy)),
            identity => identity.clone(),
        };
        let sources: Vec<Source> = sources.iter().map(share).collect();
        let parse = |sources: &[Source]| sources.iter().map(Source::rules).collect::<Result<Vec<_>, _>>();
        let authorizer = match sources.split_at(sources.partition_point(Source::is_large)) {
            ([], all) | (all, []) => Authorizer::new(&parse(all)?, self.default_policy),
            (large, others) => self.compile(large)?.with(&parse(others)?),
        };
        let size = ENTRY_SIZE + authorizer.own_names();
        let compiled = Compiled { size, authorizer: authorizer.into(), token: None };
        self.size += compiled.size;
        while self.size > SIZE_MAX && self.compiled.len() >= ENTRIES_MIN {
            self.evict();
        }
        Ok(self.compiled.entry(sources).or_insert(compiled).authorizer.clone())
    }

    /// Removes an arbitrary entry. Removing the oldest one would leave no hit at all if tokens are used in turn.
    fn evict(&mut self) {
        // This prime spreads the positions over the whole map.
        let position = self.evictions.wrapping_mul(1_000_003) % self.compiled.len();
        self.evictions += 1;
        let sources = self.compiled.keys().nth(position).cloned();
        self.size -= sources.and_then(|sources| self.compiled.remove(&sources)).map_or(0, |gone| gone.size);
    }
}

impl Compiled {
    /// Returns whether the token was deleted or replaced, and no other one has used the entry since.
    fn is_unused(&self) -> bool {
        self.token.as_ref().is_some_and(|token| token.strong_count() == 0)
    }
}

impl Source {
    fn is_large(&self) -> bool {
        matches!(self, Source::Policy(policy) if policy.rules.len() >= LARGE_POLICY_BYTES)
    }

    fn rules(&self) -> Result<NamedRules, RulesError> {
        let (policy, rules) = match self {
            Source::Policy(policy) => (policy.name.clone(), Rules::parse(&policy.rules)),
            Source::ServiceIdentity(service) => {
                (format!("service identity {service}").into(), Rules::parse(&service_identity_rules(service)))
            }
            Source::NodeIdentity(node) => {
                (format!("node identity {node}").into(), Rules::parse(&node_identity_rules(node)))
            }
            Source::Templated(template, name) => {
                (template.label(name).into(), Rules::parse(&template.rules(name)))
            }
            Source::Host(host) => {
                (format!("host identity {}", host.node).into(), Rules::parse(&host.rules()))
            }
        };
        Ok(NamedRules { policy, rules: Arc::new(rules?) })
    }
}

impl Hash for Source {
    /// Leaves out the text of a policy, so that the cost does not depend on its size.
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Source::Policy(policy) => policy.id.hash(state),
            Source::ServiceIdentity(name) | Source::NodeIdentity(name) => name.hash(state),
            Source::Templated(template, name) => (template, name).hash(state),
            Source::Host(host) => host.node.hash(state),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AclRow, Links, NodeIdentity,
        acl::{Operation, Resource, Right},
    };

    /// Returns a policy that permits reading 300 keys.
    fn large_policy(prefix: &str) -> Arc<Policy> {
        let rules: String =
            (0..300).map(|at| format!("key \"{prefix}{at}\" {{ policy = \"read\" }}\n")).collect();
        Arc::new(Policy {
            id: Uuid::from_u128(7),
            name: "large".into(),
            rules: rules.into(),
            ..Policy::default()
        })
    }

    /// Returns the rows of a token as a client agent receives them: with its own copy of the policy.
    fn rows(policy: &Policy, number: u128, node: Option<String>) -> Vec<AclRow> {
        let nodes = node.map(|node| NodeIdentity { node: node.into(), datacenter: "dc1".into() });
        let links =
            Links { policies: vec![policy.id], nodes: nodes.into_iter().collect(), ..Links::default() };
        let token = Token { accessor: Uuid::from_u128(number << 64), links, ..Token::default() };
        vec![AclRow::Policy(Arc::new(policy.clone())), AclRow::Token(Arc::new(token))]
    }

    #[test]
    fn tokens_share_a_large_policy_and_its_compiled_rules() {
        let (mut authorizers, policy) =
            (Authorizers::new("dc1".into(), DefaultPolicy::Deny), large_policy("a"));
        let mut first = rows(&policy, 1, None);
        authorizers.authorize_rows(&mut first).unwrap();
        for number in 2..=1100 {
            let mut rows = rows(&policy, number, None);
            authorizers.authorize_rows(&mut rows).unwrap();
            assert!(
                matches!((&rows[0], &first[0]), (AclRow::Policy(a), AclRow::Policy(b)) if Arc::ptr_eq(a, b))
            );
        }
        assert_eq!((authorizers.compiled.len(), authorizers.size), (1, ENTRY_SIZE + 300));
        let mut tokens = Vec::new();
        for number in 1..=1100 {
            let node = format!("n{number}");
            let token = authorizers.authorize_rows(&mut rows(&policy, number, Some(node.clone()))).unwrap();
            let may_write = |node: &str| token.may(&Right::new(Resource::Node, Operation::Write, node));
            assert!(token.may(&Right::new(Resource::Key, Operation::Read, "a7")));
            assert!(may_write(&node) && !may_write(&format!("n{}", number - 1)));
            tokens.push(token);
        }
        assert_eq!(
            authorizers.size,
            ENTRY_SIZE + 300 + 1100 * (ENTRY_SIZE + 3),
            "an identity adds only its own rules"
        );
        // After a restore, other rules can have the same index.
        let changed = authorizers.authorize_rows(&mut rows(&large_policy("b"), 1, None)).unwrap();
        assert!(!changed.may(&Right::new(Resource::Key, Operation::Read, "a7")));
        assert_eq!((authorizers.compiled.len(), authorizers.size), (1, ENTRY_SIZE + 300));
    }

    #[test]
    fn rules_of_deleted_tokens_do_not_pile_up() {
        let (mut authorizers, catalog) =
            (Authorizers::new("dc1".into(), DefaultPolicy::Deny), Catalog::default());
        let token = |number: usize| {
            let nodes = vec![NodeIdentity { node: format!("n{number}").into(), datacenter: "dc1".into() }];
            Arc::new(Token { links: Links { nodes, ..Links::default() }, ..Token::default() })
        };
        let lasting = token(0);
        let first = authorizers.get(&catalog, &lasting).unwrap();
        for number in 1..3 * ENTRIES_MIN {
            authorizers.get(&catalog, &token(number)).unwrap();
            assert!(authorizers.compiled.len() <= ENTRIES_MIN);
        }
        assert!(Arc::ptr_eq(&first, &authorizers.get(&catalog, &lasting).unwrap()));
        assert_eq!(authorizers.size, authorizers.compiled.values().map(|it| it.size).sum::<usize>());
    }

    #[test]
    fn most_tokens_stay_cached_if_slightly_too_many_are_used_in_turn() {
        let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
        // Only the minimum number of entries fits.
        authorizers.size = SIZE_MAX;
        for _ in 0..5 {
            for number in 0..1100 {
                authorizers.compile(&[Source::NodeIdentity(format!("n{number}").into())]).unwrap();
            }
        }
        assert_eq!(authorizers.compiled.len(), ENTRIES_MIN);
        assert!(authorizers.evictions < 1100, "{} evictions in five rounds", authorizers.evictions);
    }
}
