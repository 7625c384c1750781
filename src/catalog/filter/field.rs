//! The fields of a record, and the values that a filter finds in them.

use std::sync::Arc;

/// A kind of record that can be filtered.
pub trait Shape {
    type Record: 'static;

    /// Returns the field for a selector, or `None` if there is none.
    fn field(path: &[&str]) -> Option<Field<Self::Record>>;
}

/// A field of a record.
pub struct Field<T> {
    pub kind: Kind,
    search: Search<T>,
}

type Search<T> = Box<dyn Fn(&T, Predicate) -> bool + Send + Sync>;

/// A test for the value of a field.
pub type Predicate<'a> = &'a dyn Fn(Found) -> bool;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Flag,
    Number,
    Texts,
    /// The keys of a map.
    Keys,
    /// A list of objects. Filters can only test whether it is empty.
    List,
    /// An object. Filters can only select its fields.
    Struct,
}

pub enum Found<'a> {
    Text(&'a str),
    Flag(bool),
    Number(i128),
    Texts(&'a [Arc<str>]),
    Keys {
        is_empty: bool,
        has: &'a dyn Fn(&str) -> bool,
    },
    List {
        is_empty: bool,
    },
    /// The key is missing from the map.
    Missing,
}

impl<T: 'static> Field<T> {
    /// Whether the test is true for the value, or for any value if there are several.
    pub fn any(&self, record: &T, holds: Predicate) -> bool {
        (self.search)(record, holds)
    }

    pub fn new(kind: Kind, search: impl Fn(&T, Predicate) -> bool + Send + Sync + 'static) -> Option<Self> {
        Some(Field { kind, search: Box::new(search) })
    }

    pub fn text(get: fn(&T) -> &str) -> Option<Self> {
        Self::new(Kind::Text, move |record, holds| holds(Found::Text(get(record))))
    }

    pub fn flag(get: fn(&T) -> bool) -> Option<Self> {
        Self::new(Kind::Flag, move |record, holds| holds(Found::Flag(get(record))))
    }

    pub fn number(get: fn(&T) -> i128) -> Option<Self> {
        Self::new(Kind::Number, move |record, holds| holds(Found::Number(get(record))))
    }

    pub fn texts(get: fn(&T) -> &[Arc<str>]) -> Option<Self> {
        Self::new(Kind::Texts, move |record, holds| holds(Found::Texts(get(record))))
    }

    pub fn no_operator() -> Option<Self> {
        Self::new(Kind::Struct, |_, _| false)
    }

    /// Turns a field of `T` into a field of a record that contains a `T`.
    pub fn nested_in<U: 'static>(self, get: fn(&U) -> &T) -> Option<Field<U>> {
        Field::new(self.kind, move |record, holds| self.any(get(record), holds))
    }
}
