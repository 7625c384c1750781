//! Finds the prepared query for a name or ID, and fills in the variables of templates.
//!
//! A query with exactly this name comes first, then the template with the longest matching prefix. Templates
//! contain variables such as `${name.full}`, which are replaced by parts of the name. They are validated
//! before they are stored. If a stored text is invalid nevertheless, it is used unchanged.

use std::{borrow::Cow, sync::Arc};

use uuid::Uuid;

use super::{PREFIX, Query, ServiceQuery, patterns};
use crate::{Catalog, Map, Text, fold};

/// Reason why no query was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryNotFound {
    #[error("Query not found")]
    Unknown,
    #[error("prepared query templates can only be resolved up by name, not by ID")]
    TemplateById,
}

/// Reason why a template is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTemplate {
    #[error("Bad Template.Type '{0}'")]
    Kind(Text),
    #[error("Bad Regexp: {0}")]
    Regexp(String),
    #[error("Bad format '{text}' in Service.{field}: {fault}")]
    Text { field: &'static str, text: Text, fault: String },
}

/// Maximum number of variables in a template, because each can be replaced by a long name. More are rejected.
const VARIABLES_MAX: usize = 256;

impl Catalog {
    /// Returns the query with this name or ID. If it is a template, its variables are filled in.
    ///
    /// # Errors
    /// If no query matches, or the ID is that of a template.
    pub fn find_query(&self, name_or_id: &str) -> Result<Arc<Query>, QueryNotFound> {
        let query = self.stored_query(name_or_id)?;
        Ok(if query.is_template() { Arc::new(query.expand(name_or_id)) } else { query.clone() })
    }

    /// Returns the same as [`Catalog::find_query`], without a write to memory that other threads share.
    pub fn borrow_query(&self, name_or_id: &str) -> Result<Cow<'_, Query>, QueryNotFound> {
        let query = self.stored_query(name_or_id)?;
        Ok(if query.is_template() { Cow::Owned(query.expand(name_or_id)) } else { Cow::Borrowed(&**query) })
    }

    /// Returns the query with this name or ID, or the template for this name.
    fn stored_query(&self, name_or_id: &str) -> Result<&Arc<Query>, QueryNotFound> {
        let id = Some(name_or_id).filter(|name_or_id| name_or_id.len() == uuid::fmt::Hyphenated::LENGTH);
        if let Some(query) = id.and_then(|id| self.query(Uuid::try_parse(id).ok()?)) {
            return if query.is_template() { Err(QueryNotFound::TemplateById) } else { Ok(query) };
        }
        let name = fold(name_or_id);
        // The empty name belongs to the template for all names, which cannot match as a whole name.
        let whole = (!name.is_empty()).then(|| self.query_by_name(&name)).flatten();
        whole.or_else(|| self.template_of(&name)).ok_or(QueryNotFound::Unknown)
    }

    /// Returns whether a query, which is not a template, has exactly this name or ID.
    pub fn has_query(&self, name_or_id: &str) -> bool {
        self.stored_query(name_or_id).is_ok_and(|query| !query.is_template())
    }

    fn template_of(&self, name: &str) -> Option<&Arc<Query>> {
        let starts = (0..=name.len()).rev().filter(|end| name.is_char_boundary(*end));
        let mut found = starts.filter_map(|end| self.query_by_name(&name[..end]));
        found.find(|query| query.is_template())
    }
}

impl Query {
    /// Replaces the token in responses to clients that may not see it.
    pub const HIDDEN_TOKEN: &str = "<hidden>";

    /// Checks the template. A query that is not a template is always valid.
    ///
    /// # Errors
    /// Returns the first error found.
    pub fn check_template(&self) -> Result<(), InvalidTemplate> {
        if !self.is_template() {
            return Ok(());
        }
        if *self.template.kind != *PREFIX {
            return Err(InvalidTemplate::Kind(self.template.kind.clone()));
        }
        if !self.template.regexp.is_empty() {
            patterns::check(&self.template.regexp).map_err(InvalidTemplate::Regexp)?;
        }
        let (mut fault, mut variables) = (None, 0);
        self.service.with_texts(|field, text| {
            let checked = parse(text).and_then(|parts| {
                variables += parts.iter().filter(|part| !matches!(part, Part::Plain(_))).count();
                match variables > VARIABLES_MAX {
                    true => Err(format!("the template has more than {VARIABLES_MAX} variables")),
                    false => Ok(()),
                }
            });
            if let Err(found) = checked {
                fault.get_or_insert_with(|| InvalidTemplate::Text {
                    field,
                    text: text.clone(),
                    fault: found,
                });
            }
            text.clone()
        });
        fault.map_or(Ok(()), Err)
    }

    /// Returns the query that this template produces for a name.
    fn expand(&self, name: &str) -> Query {
        let expansion = Expansion::new(self, name);
        let mut service = self.service.with_texts(|_, text| expansion.fill(text));
        if self.template.remove_empty_tags {
            let is_there = |tag: &&Text| !tag.is_empty();
            let tags = service.tags.map(|tags| tags.iter().filter(is_there).cloned().collect());
            service.tags = tags;
        }
        Query { service, ..self.clone() }
    }
}

impl ServiceQuery {
    /// Returns a copy in which each text is replaced by the result of `change`, which also receives the name
    /// of the field.
    fn with_texts(&self, mut change: impl FnMut(&'static str, &Text) -> Text) -> ServiceQuery {
        let list =
            |field, list: &Option<Arc<[Text]>>, change: &mut dyn FnMut(&'static str, &Text) -> Text| {
                list.as_ref().map(|list| list.iter().map(|text| change(field, text)).collect())
            };
        let map = |field, map: &Option<Map<Text>>, change: &mut dyn FnMut(&'static str, &Text) -> Text| {
            map.as_ref().map(|map| map.iter().map(|(key, text)| (key.clone(), change(field, text))).collect())
        };
        let mut all = self.clone();
        all.service = change("Service", &self.service);
        all.near = change("Near", &self.near);
        all.peer = change("Peer", &self.peer);
        all.tags = list("Tags", &self.tags, &mut change);
        all.ignore_checks = list("IgnoreCheckIDs", &self.ignore_checks, &mut change);
        all.failover.datacenters = list("Failover.Datacenters", &self.failover.datacenters, &mut change);
        if let Some(targets) = &mut all.failover.targets {
            for target in Arc::make_mut(targets) {
                target.peer = change("Failover.Targets", &target.peer);
                target.datacenter = change("Failover.Targets", &target.datacenter);
            }
        }
        all.node_meta = map("NodeMeta", &self.node_meta, &mut change);
        all.service_meta = map("ServiceMeta", &self.service_meta, &mut change);
        all
    }
}

/// The values of the variables in a template.
struct Expansion<'a> {
    full: &'a str,
    prefix: &'a str,
    suffix: &'a str,
    /// Capture groups of the regular expression. Empty if it does not match the name.
    groups: Vec<&'a str>,
}

impl<'a> Expansion<'a> {
    fn new(query: &'a Query, name: &'a str) -> Self {
        let regexp = &query.template.regexp;
        let regexp = (!regexp.is_empty()).then(|| patterns::stored(regexp)).flatten();
        let found = regexp.and_then(|regexp| regexp.captures(name));
        let groups =
            found.map(|groups| groups.iter().map(|group| group.map_or("", |text| text.as_str())).collect());
        Expansion {
            full: name,
            prefix: &query.name,
            // The prefix is cut off by length, because its case may differ.
            suffix: name.get(query.name.len()..).unwrap_or(""),
            groups: groups.unwrap_or_default(),
        }
    }

    fn fill(&self, text: &Text) -> Text {
        match parse(text) {
            Ok(parts) if matches!(parts[..], [] | [Part::Plain(_)]) && !text.contains("$${") => text.clone(),
            Ok(parts) => parts.into_iter().map(|part| self.value(part)).collect::<String>().into(),
            Err(_) => text.clone(),
        }
    }

    fn value<'b>(&'b self, part: Part<'b>) -> &'b str {
        match part {
            Part::Plain(text) => text,
            Part::Full => self.full,
            Part::Prefix => self.prefix,
            Part::Suffix => self.suffix,
            Part::Segment => "",
            Part::Match(group) => self.groups.get(group).copied().unwrap_or(""),
        }
    }
}

enum Part<'a> {
    Plain(&'a str),
    Full,
    Prefix,
    Suffix,
    /// The network segment of the agent, which is always empty because lictor has no segments.
    Segment,
    Match(usize),
}

/// Splits a text into plain parts and variables. `$${` is a literal `${`.
fn parse(text: &str) -> Result<Vec<Part<'_>>, String> {
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some(at) = rest.find("${") {
        if rest[..at].ends_with('$') {
            parts.push(Part::Plain(&rest[..at - 1]));
            parts.push(Part::Plain("${"));
            rest = &rest[at + 2..];
            continue;
        }
        parts.push(Part::Plain(&rest[..at]));
        let inside = &rest[at + 2..];
        let end = inside.find('}').ok_or("expected a closing brace")?;
        parts.push(variable(inside[..end].trim())?);
        rest = &inside[end + 1..];
    }
    parts.push(Part::Plain(rest));
    parts.retain(|part| !matches!(part, Part::Plain("")));
    Ok(parts)
}

fn variable(text: &str) -> Result<Part<'static>, String> {
    Ok(match text {
        "name.full" => Part::Full,
        "name.prefix" => Part::Prefix,
        "name.suffix" => Part::Suffix,
        "agent.segment" => Part::Segment,
        other => {
            let group = other.strip_prefix("match(").and_then(|rest| rest.strip_suffix(')'));
            let expected = || {
                format!(
                    "found {other:?}; expected name.full, name.prefix, name.suffix, agent.segment or match(N)"
                )
            };
            Part::Match(group.and_then(|group| group.trim().parse().ok()).ok_or_else(expected)?)
        }
    })
}
