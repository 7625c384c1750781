//! The rule language of policies, in HCL or JSON.
//!
//! ```hcl
//! operator = "read"
//! service_prefix "web" { policy = "write" intentions = "read" }
//! ```

use std::{fmt, sync::Arc};

use super::Resource;
use crate::syntax::{Diagnostic, Kind, Member, SourceLocation, Value, hcl, json};

/// What a rule permits. If rules for the same name are merged, the highest level counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Read,
    /// Read and list. Only rules for keys have this level.
    List,
    /// Read, list and write.
    Write,
    Deny,
}

/// Which objects a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// The object with the name of the rule.
    Exact,
    /// All objects whose names start with the name of the rule.
    Prefix,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub resource: Resource,
    pub matches: Match,
    /// Name or prefix. Empty for resources without names.
    pub name: Arc<str>,
    pub level: Level,
    /// Level for intentions, in rules for services. If it is `None`, it follows from `level`.
    pub intentions: Option<Level>,
}

/// The rules of one policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules(pub Vec<Rule>);

/// Reason why the text of a policy is rejected. The beginnings of the texts equal Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    #[error("Failed to parse ACL rules: At {line}:{column}: {text}")]
    Syntax { line: u32, column: u32, text: String },
    #[error("Invalid {resource} policy: {level:?}")]
    Level { resource: Resource, level: String },
    /// A wrong level in a rule with a name. `key` is `service_prefix`, `service intentions` or another key.
    #[error("Invalid {key} policy: {level:?} of {name:?} at {line}:{column}; expected {expected}")]
    NamedLevel { key: String, name: String, level: String, line: u32, column: u32, expected: &'static str },
}

/// Keys of rules for single objects, and of rules for all objects with a prefix.
const NAMED: [(&str, &str, Resource); 7] = [
    ("agent", "agent_prefix", Resource::Agent),
    ("event", "event_prefix", Resource::Event),
    ("key", "key_prefix", Resource::Key),
    ("node", "node_prefix", Resource::Node),
    ("query", "query_prefix", Resource::Query),
    ("service", "service_prefix", Resource::Service),
    ("session", "session_prefix", Resource::Session),
];

/// Keys of rules for resources that Consul Community Edition does not have. They are ignored, because policies for
/// newer versions and for the Enterprise Edition contain them.
const IGNORED: [&str; 4] = ["identity", "identity_prefix", "namespace", "partition"];

impl Level {
    fn parse(word: &str) -> Option<Level> {
        match &*word.to_ascii_lowercase() {
            "read" => Some(Level::Read),
            "list" => Some(Level::List),
            "write" => Some(Level::Write),
            "deny" => Some(Level::Deny),
            _ => None,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Level::Read => "read",
            Level::List => "list",
            Level::Write => "write",
            Level::Deny => "deny",
        }
    }
}

impl Rules {
    /// Parses the text of a policy. An empty text is valid and permits nothing.
    ///
    /// # Errors
    /// Returns the first error. Unknown resources and keys are errors, because a misspelt rule would have no effect.
    pub fn parse(text: &str) -> Result<Rules, RulesError> {
        // A repeated key may contain a rule that denies something, so all values count in JSON, too.
        let is_json = text.trim_start_matches('\u{feff}').trim_start().starts_with('{');
        let parse = if is_json { json::parse_repeated } else { hcl::parse };
        let tree = parse(&Arc::default(), text).map_err(|error| syntax_error(text, error))?;
        let mut rules: Vec<Rule> = Vec::new();
        for member in members(&tree, "rules such as service \"web\" { policy = \"read\" }")? {
            let key = member.key.to_lowercase();
            if IGNORED.contains(&&*key) {
                continue;
            }
            let named = NAMED.iter().find_map(|(exact, prefix, resource)| match &*key {
                key if key == *exact => Some((*exact, Match::Exact, *resource)),
                key if key == *prefix => Some((*prefix, Match::Prefix, *resource)),
                _ => None,
            });
            let unnamed =
                Resource::ALL.into_iter().find(|resource| !resource.has_names() && resource.as_str() == key);
            match (named, unnamed) {
                (Some((key, matches, resource)), _) => {
                    read_named(key, matches, resource, &member.value, &mut rules)?
                }
                (_, Some(resource)) => {
                    // If a resource without names is repeated, its last rule counts.
                    rules.retain(|rule| rule.resource != resource);
                    rules.push(read_unnamed(resource, &member.value)?);
                }
                _ => {
                    return Err(error_at(
                        &member.value.location,
                        format!("unknown resource {:?}", member.key),
                    ));
                }
            }
        }
        Ok(Rules(rules))
    }
}

fn read_unnamed(resource: Resource, value: &Value) -> Result<Rule, RulesError> {
    let Kind::Text(word) = &value.kind else {
        return Err(error_at(
            &value.location,
            format!("expected {resource} = \"LEVEL\", found a {}", value.type_name()),
        ));
    };
    let level = Level::parse(word).filter(|level| *level != Level::List);
    let level = level.ok_or_else(|| RulesError::Level { resource, level: word.clone() })?;
    Ok(Rule { resource, matches: Match::Exact, name: Arc::default(), level, intentions: None })
}

/// Reads the rules of `KEY "NAME" { … }`. JSON and lists may have several names in one value.
fn read_named(
    key: &'static str,
    matches: Match,
    resource: Resource,
    value: &Value,
    rules: &mut Vec<Rule>,
) -> Result<(), RulesError> {
    if let Kind::List(values) = &value.kind {
        return values.iter().try_for_each(|value| read_named(key, matches, resource, value, rules));
    }
    let expected = format!("{key} \"NAME\" {{ policy = \"LEVEL\" }}");
    for Member { key: name, value } in members(value, &expected)? {
        let (mut level, mut intentions) = (None, None);
        for block in blocks(value) {
            for member in members(block, &expected)? {
                let is_intentions = match &*member.key.to_lowercase() {
                    "policy" => false,
                    "intentions" if resource == Resource::Service => true,
                    _ => {
                        let text = format!("unknown key {:?} in the rule {key} {name:?}", member.key);
                        return Err(error_at(&member.value.location, text));
                    }
                };
                let read = read_level(key, resource, name, is_intentions, &member.value)?;
                *(if is_intentions { &mut intentions } else { &mut level }) = Some(read);
            }
        }
        let Some(level) = level else {
            return Err(error_at(&value.location, format!("the rule {key} {name:?} has no policy")));
        };
        rules.push(Rule { resource, matches, name: name.as_str().into(), level, intentions });
    }
    Ok(())
}

fn read_level(
    key: &'static str,
    resource: Resource,
    name: &str,
    is_intentions: bool,
    value: &Value,
) -> Result<Level, RulesError> {
    let Kind::Text(word) = &value.kind else {
        return Err(error_at(
            &value.location,
            format!("expected a level in quotes, found a {}", value.type_name()),
        ));
    };
    let has_list = resource == Resource::Key;
    let level = Level::parse(word).filter(|level| *level != Level::List || has_list);
    level.ok_or_else(|| RulesError::NamedLevel {
        key: if is_intentions { format!("{key} intentions") } else { key.into() },
        name: name.into(),
        level: word.clone(),
        line: value.location.line,
        column: value.location.column,
        expected: if has_list { "read, list, write or deny" } else { "read, write or deny" },
    })
}

/// Returns the members of an object.
fn members<'a>(value: &'a Value, expected: &str) -> Result<&'a [Member], RulesError> {
    match &value.kind {
        Kind::Object(members) => Ok(members),
        _ => Err(error_at(&value.location, format!("expected {expected}, found a {}", value.type_name()))),
    }
}

/// Returns the blocks of a value, which in JSON may be a list of objects.
fn blocks(value: &Value) -> &[Value] {
    match &value.kind {
        Kind::List(values) => values,
        _ => std::slice::from_ref(value),
    }
}

fn error_at(location: &SourceLocation, text: String) -> RulesError {
    RulesError::Syntax { line: location.line, column: location.column, text }
}

/// Converts an error of the parser. As in Consul, the end of the text counts as one more column.
fn syntax_error(text: &str, error: Diagnostic) -> RulesError {
    let SourceLocation { line, column, .. } = error.location;
    let last_line = text.rsplit('\n').next().unwrap_or_default();
    let is_end = line as usize == text.matches('\n').count() + 1 && column as usize > last_line.len();
    RulesError::Syntax { line, column: column + u32::from(is_end), text: error.text }
}

/// Formats a rule in HCL on one line.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = self.level.as_str();
        let Some((exact, prefix, _)) = NAMED.iter().find(|(_, _, resource)| *resource == self.resource)
        else {
            return write!(f, "{} = \"{level}\"", self.resource);
        };
        let key = if self.matches == Match::Prefix { prefix } else { exact };
        write!(f, "{key} {:?} {{ policy = \"{level}\"", self.name)?;
        if let Some(intentions) = self.intentions {
            write!(f, " intentions = \"{}\"", intentions.as_str())?;
        }
        f.write_str(" }")
    }
}
