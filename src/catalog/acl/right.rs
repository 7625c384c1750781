//! What a request needs: an operation on a resource.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Kind of object that rules protect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    Acl,
    Agent,
    Event,
    /// Intentions with a service as destination. The rules of services contain their levels.
    Intention,
    Key,
    Keyring,
    Mesh,
    Node,
    Operator,
    Peering,
    Query,
    Service,
    Session,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Read,
    /// Lists keys with a prefix. Only keys have this operation.
    List,
    Write,
    /// Writes all keys with a prefix, whether they exist or not. Only keys have this operation.
    WritePrefix,
}

/// An operation on one object, for example `service:write` on the service `web`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Right<'a> {
    pub resource: Resource,
    pub operation: Operation,
    /// Name of the object. Keys need not be valid UTF-8. Resources without names ignore it.
    pub name: &'a [u8],
}

/// Reason why a resource and an operation do not form a right. The texts equal Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRight {
    #[error("Invalid ACL resource requested: {0:?}")]
    Resource(String),
    #[error("Invalid access level for {resource} resource: {operation}")]
    Operation { resource: Resource, operation: String },
}

impl Resource {
    pub const ALL: [Resource; 13] = [
        Resource::Acl,
        Resource::Agent,
        Resource::Event,
        Resource::Intention,
        Resource::Key,
        Resource::Keyring,
        Resource::Mesh,
        Resource::Node,
        Resource::Operator,
        Resource::Peering,
        Resource::Query,
        Resource::Service,
        Resource::Session,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Resource::Acl => "acl",
            Resource::Agent => "agent",
            Resource::Event => "event",
            Resource::Intention => "intention",
            Resource::Key => "key",
            Resource::Keyring => "keyring",
            Resource::Mesh => "mesh",
            Resource::Node => "node",
            Resource::Operator => "operator",
            Resource::Peering => "peering",
            Resource::Query => "query",
            Resource::Service => "service",
            Resource::Session => "session",
        }
    }

    /// Returns whether rules for this resource name single objects.
    pub fn has_names(self) -> bool {
        !matches!(
            self,
            Resource::Acl | Resource::Keyring | Resource::Mesh | Resource::Operator | Resource::Peering
        )
    }

    /// Returns whether the catalog treats names that differ only in case as the same object.
    pub(super) fn ignores_case(self) -> bool {
        self.has_names() && !matches!(self, Resource::Key | Resource::Event)
    }
}

impl Operation {
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Read => "read",
            Operation::List => "list",
            Operation::Write => "write",
            Operation::WritePrefix => "write-prefix",
        }
    }
}

impl<'a> Right<'a> {
    pub fn new(resource: Resource, operation: Operation, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Right<'a> {
        Right { resource, operation, name: name.as_ref() }
    }

    /// Parses the words of Consul's API for a right, for example `key`, `write-prefix` and the prefix.
    pub fn parse(resource: &str, operation: &str, name: &'a str) -> Result<Right<'a>, InvalidRight> {
        let found = Resource::ALL.into_iter().find(|known| known.as_str() == resource);
        let resource = found.ok_or_else(|| InvalidRight::Resource(resource.into()))?;
        let operation = match operation {
            "read" => Operation::Read,
            "write" => Operation::Write,
            "list" if resource == Resource::Key => Operation::List,
            "write-prefix" if resource == Resource::Key => Operation::WritePrefix,
            other => return Err(InvalidRight::Operation { resource, operation: other.into() }),
        };
        Ok(Right::new(resource, operation, name))
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Formats the right as Consul does in errors: `'service:write' on "web"`.
impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = match self.operation {
            Operation::WritePrefix => Operation::Write,
            operation => operation,
        };
        write!(f, "'{}:{}'", self.resource, operation.as_str())?;
        let is_root = self.operation == Operation::List && self.name.is_empty();
        if self.resource.has_names() && !is_root {
            write!(f, " on {:?}", String::from_utf8_lossy(self.name))?;
        }
        Ok(())
    }
}
