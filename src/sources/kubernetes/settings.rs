//! Settings of the Kubernetes clusters that the leader follows.

use std::{path::PathBuf, sync::Arc};

use crate::instance::{invalid, is_label};
use lictor_catalog::{Node, SOURCE_KEY, Text};
use lictor_io::supervisor::Cause;

pub type Clusters = Arc<[Settings]>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// In lower case.
    pub name: String,
    /// `None` selects the settings of the pod in which this agent runs.
    pub kubeconfig: Option<PathBuf>,
    pub context: Option<String>,
    /// The namespaces whose services need no annotation.
    pub namespaces: Patterns,
    /// The names that the cluster may use.
    pub names: Patterns,
    /// The names that a namespace may share with others.
    pub shared_names: Patterns,
    /// Whether node ports and load balancers are ignored.
    pub only_pods: bool,
    pub region: Text,
}

/// Names in lower case. One that ends with `*` is a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patterns(Vec<String>);

/// Start of the name of a cluster's node.
const NODE_PREFIX: &str = "kubernetes-";
/// Maximum number of names in one list of a Kubernetes cluster. More are an error.
const PATTERNS_MAX: usize = 1024;

impl Settings {
    /// Returns what is expected of the name of a cluster, if this is none.
    pub fn check_name(name: &str) -> Result<(), &'static str> {
        match is_label(name) && is_label(&format!("{NODE_PREFIX}{name}")) {
            true => Ok(()),
            false => Err("expected a name of up to 52 letters, digits, - and _"),
        }
    }

    /// Returns the cause of a problem of this cluster's node.
    pub(super) fn cause(&self, text: &str) -> Cause {
        Cause { node: self.node_name().to_string(), ..Cause::new(text) }
    }

    pub(super) fn node_name(&self) -> Text {
        format!("{NODE_PREFIX}{}", self.name).into()
    }
}

/// Returns the name of the cluster to which a node belongs. `None` if the leader has not created it for one.
pub(super) fn cluster_of(node: &Node) -> Option<&str> {
    let is_marked = node.id.is_none() && node.meta.as_ref()?.get(SOURCE_KEY).is_some();
    node.name.strip_prefix(NODE_PREFIX).filter(|_| is_marked)
}

impl Patterns {
    pub fn new(texts: &[String]) -> Result<Patterns, String> {
        if texts.len() > PATTERNS_MAX {
            return Err(format!("found {} names; expected at most {PATTERNS_MAX}", texts.len()));
        }
        match texts.iter().find(|text| *text != "*" && !is_label(text.strip_suffix('*').unwrap_or(text))) {
            Some(wrong) => {
                Err(invalid("a name", wrong, "letters, digits, - and _, with an optional * at the end"))
            }
            None => Ok(Patterns(texts.iter().map(|text| text.to_ascii_lowercase()).collect())),
        }
    }

    pub fn all() -> Patterns {
        Patterns(vec!["*".into()])
    }

    /// `name` is in lower case.
    pub(super) fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|own| own.strip_suffix('*').map_or(own == name, |start| name.starts_with(start)))
    }
}
