//! Decides which records of the declared tables a token may read, and which tokens may read the same ones.

use super::{AnyRecord, Declaration, replicated};
use crate::{
    Authorization, Denied, ReadScope,
    acl::{Operation, Resource, Right},
};

/// A kind of right that permits reading records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    Everyone,
    /// The right to read the object of this resource to which the record belongs, for example its service.
    Each(Resource),
    /// A right to all objects of a resource, or to a resource without names.
    All(Resource, Operation),
}

impl Reader {
    pub(super) fn of(right: Option<Right<'_>>) -> Reader {
        match right {
            None => Reader::Everyone,
            Some(Right { resource, operation: Operation::Read, .. }) if resource.has_names() => {
                Reader::Each(resource)
            }
            Some(Right { resource, operation, .. }) => Reader::All(resource, operation),
        }
    }

    /// Returns whether a caller may read all records of this kind.
    pub(crate) fn is_met_by(self, caller: &Authorization) -> bool {
        self.right_to_all().is_none_or(|(resource, operation)| caller.may_all(resource, operation))
    }

    fn right_to_all(self) -> Option<(Resource, Operation)> {
        match self {
            Reader::Everyone => None,
            Reader::Each(resource) => Some((resource, Operation::Read)),
            Reader::All(resource, operation) => Some((resource, operation)),
        }
    }

    /// Returns the rights on which [`ReadScope::queries`] depends.
    pub(crate) fn beyond_services() -> Vec<Reader> {
        let tables = replicated().filter(|table| !table.follows_services());
        tables.flat_map(|table| table.readers).copied().collect()
    }
}

impl Declaration {
    /// Returns whether the rights to nodes and services alone decide which records a token may read.
    fn follows_services(&self) -> bool {
        let is_covered =
            |it: &Reader| matches!(it, Reader::Everyone | Reader::Each(Resource::Node | Resource::Service));
        self.readers.iter().all(is_covered)
    }

    /// Returns whether a scope includes all records of this table, which must be one that replicas have.
    pub(crate) fn is_whole_in(&self, scope: ReadScope) -> bool {
        if self.follows_services() { scope.services.is_nil() } else { scope.queries.is_nil() }
    }

    /// Returns `false` if the caller may read no record, whatever the table contains.
    pub(crate) fn is_partly_readable_by(&self, caller: &Authorization) -> bool {
        self.readers.iter().any(|reader| match *reader {
            Reader::Each(resource) => caller.readable_names(resource).is_none_or(|names| !names.is_empty()),
            Reader::Everyone | Reader::All(..) => reader.is_met_by(caller),
        })
    }
}

impl Authorization {
    /// Checks the rights to read all records of a table.
    pub fn check_table(&self, table: &Declaration) -> Result<(), Denied> {
        let mut rights = table.readers.iter().filter_map(|reader| reader.right_to_all());
        rights.try_for_each(|(resource, operation)| self.check_all(resource, operation))
    }

    /// Returns whether a list may contain a record.
    pub(crate) fn may_list_record(&self, record: &AnyRecord) -> bool {
        let right = record.right(Operation::Read);
        record.key().table().readers.contains(&Reader::of(right)) && self.may_list_with(right)
    }

    /// Returns whether a list may contain a record that needs this right.
    pub(crate) fn may_list_with(&self, right: Option<Right<'_>>) -> bool {
        match (Reader::of(right), right) {
            (Reader::Each(resource), Some(right)) => self.may_list(resource, right.name),
            (reader, _) => reader.is_met_by(self),
        }
    }
}
