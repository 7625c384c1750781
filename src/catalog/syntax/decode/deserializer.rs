//! The `Deserializer`. All rules are in functions that are not generic, so that little code is compiled for each type.

use std::{borrow::Cow, collections::BTreeMap, fmt, vec};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor,
    value::StrDeserializer,
};

use super::{
    Decoder, Malformed, Source,
    key::{Key, Pair},
};
use crate::{
    suggest::nearest,
    syntax::{
        Diagnostic, DurationText, Kind, Member, SourceLocation, Value, format_duration, parse_duration,
    },
};

/// End of the error for an invalid duration in a file.
const DURATION_FORM: &str = r#"; write a duration in quotes and with a unit, such as "10s""#;

/// A value of the tree, and the way to it.
pub(super) struct Node<'a> {
    decoder: &'a Decoder<'a>,
    parent: Option<&'a Node<'a>>,
    step: Step<'a>,
    last: Pair<'a>,
    /// The other values of a repeated key.
    earlier: Vec<Pair<'a>>,
}

/// The relation of a node to its parent.
pub(super) enum Step<'a> {
    /// The node has no parent, and this path.
    Root(&'a str),
    Field(Key),
    /// An item of a list. A single block has no index.
    Item(Option<usize>),
    /// A value of a map.
    Entry,
    /// The members of the parent that none of its fields got, and the keys of these fields in a file.
    Rest {
        members: Vec<Pair<'a>>,
        known: Vec<String>,
    },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The error of a visitor. It does not say yet which value is wrong.
    #[error("{0}")]
    Custom(String),
    #[error("{0}")]
    Complete(Malformed),
}

#[derive(Clone, Copy, PartialEq)]
enum Type {
    Bool,
    Int,
    Unsigned,
    Float,
    Text,
    Duration,
    List,
    Map,
    Struct,
}

/// The items of a list, the entries of a map or the fields of a struct.
struct Children<'a> {
    nodes: vec::IntoIter<Node<'a>>,
    /// The node whose key was returned last.
    current: Option<Node<'a>>,
    /// The error for an unknown key. It is returned after all fields.
    unknown: Option<Error>,
}

impl Decoder<'_> {
    pub(crate) const BODY: Decoder<'static> = Decoder { source: Source::Body, is_weak: false };

    /// Decodes a value. `path` is its name in errors.
    pub fn decode<T: DeserializeOwned>(&self, path: &str, value: &Value) -> Result<T, Malformed> {
        Node::new(self, None, Step::Root(path), (path, value)).decode()
    }

    /// Decodes the members of an object that the caller has not read itself. `known` has the keys that the caller
    /// accepts, for suggestions.
    pub fn decode_rest<T: DeserializeOwned>(
        &self,
        (path, location): (&str, &SourceLocation),
        members: Vec<(&str, &Value)>,
        known: Vec<String>,
    ) -> Result<T, Malformed> {
        let object = Value { kind: Kind::Null, location: location.clone() };
        let root = Node::new(self, None, Step::Root(path), (path, &object));
        Node::new(self, Some(&root), Step::Rest { members, known }, (path, &object)).decode()
    }
}

impl<'a> Node<'a> {
    pub(super) fn new(
        decoder: &'a Decoder,
        parent: Option<&'a Node>,
        step: Step<'a>,
        last: Pair<'a>,
    ) -> Self {
        Node { decoder, parent, step, last, earlier: Vec::new() }
    }

    pub(super) fn decode<T: DeserializeOwned>(&self) -> Result<T, Malformed> {
        T::deserialize(self).map_err(|error| self.complete(error).into())
    }

    /// Returns the members of an object that is decoded as a struct.
    pub(super) fn members(&self) -> Result<Vec<Pair<'a>>, Error> {
        if let Step::Rest { members, .. } = &self.step {
            return Ok(members.clone());
        }
        let is_set = |(_, value): &Pair| !self.decoder.is_file() || value.kind != Kind::Null;
        Ok(pairs(self.block(Type::Struct)?).filter(is_set).collect())
    }

    /// Removes the members that belong to a field, and returns them as one node. Adds its key to `known`.
    pub(super) fn field(
        &'a self,
        field: &'static str,
        members: &mut Vec<Pair<'a>>,
        known: &mut Vec<String>,
    ) -> Option<Node<'a>> {
        let key = Key::new(field, self.decoder);
        known.extend((!key.in_file.is_empty()).then(|| key.in_file.clone()));
        let values = members.extract_if(.., |member| key.matches(*member, self.decoder));
        let values = values.filter(|(_, value)| value.kind != Kind::Null).collect();
        self.child_of_all(Step::Field(key), values)
    }

    fn child(&'a self, step: Step<'a>, last: Pair<'a>) -> Node<'a> {
        Node::new(self.decoder, Some(self), step, last)
    }

    /// Returns the node for the values of a key, or `None` if it has no value.
    fn child_of_all(&'a self, step: Step<'a>, mut earlier: Vec<Pair<'a>>) -> Option<Node<'a>> {
        let last = earlier.pop()?;
        Some(Node { earlier, ..self.child(step, last) })
    }

    fn all(&self) -> impl Iterator<Item = Pair<'a>> {
        self.earlier.iter().copied().chain([self.last])
    }

    /// Returns the values that must have the right type. In a file, overridden values may have any type.
    fn checked(&self) -> impl Iterator<Item = &'a Value> {
        self.all().skip(if self.decoder.is_file() { self.earlier.len() } else { 0 }).map(|(_, value)| value)
    }

    /// Returns whether the values of a repeated key are combined.
    fn is_repeatable(&self) -> bool {
        let is_marked = matches!(&self.step, Step::Field(key) if key.field.ends_with('*'));
        self.decoder.is_file() && (is_marked || self.decoder.is_weak)
    }

    /// Returns the last value as this type. Returns `Null` if the default value is to be used.
    fn expect(&self, wanted: Type) -> Result<Cow<'a, Kind>, Error> {
        self.checked().try_fold(Cow::Owned(Kind::Null), |_, value| self.convert(value, wanted))
    }

    fn convert(&self, value: &'a Value, wanted: Type) -> Result<Cow<'a, Kind>, Error> {
        let is_file = self.decoder.is_file();
        let value = if is_file && matches!(wanted, Type::Map | Type::Struct) { value.block() } else { value };
        let same = Ok(Cow::Borrowed(&value.kind));
        let converted = match (wanted, &value.kind) {
            (Type::Bool, Kind::Bool(_))
            | (Type::Int, Kind::Int(_))
            | (Type::Unsigned, Kind::Int(0..) | Kind::Large(_))
            | (Type::Float, Kind::Float(_))
            | (Type::Text | Type::Duration, Kind::Text(_))
            | (Type::List, Kind::List(_))
            | (Type::Map | Type::Struct, Kind::Object(_)) => return same,
            (Type::Text | Type::List, Kind::Null) => return same,
            (_, Kind::Null) | (Type::Duration, Kind::Int(_)) if !is_file => return same,
            (Type::Duration, Kind::Large(_)) if !is_file => Some(Kind::Int(i64::MAX)),
            (Type::Duration, Kind::Float(nanos)) if !is_file => Some(Kind::Int(*nanos as i64)),
            (Type::Int, Kind::Float(number)) if is_file => Some(Kind::Int(*number as i64)),
            (Type::Float, Kind::Int(number)) => Some(Kind::Float(*number as f64)),
            _ if !self.decoder.is_weak => None,
            (Type::Bool, Kind::Text(text)) => text.parse().ok().map(Kind::Bool),
            (Type::Int, Kind::Text(text)) => text.parse().ok().map(Kind::Int),
            (Type::Unsigned, Kind::Text(text)) => text.parse().ok().map(Kind::Large),
            (Type::Float, Kind::Text(text)) => {
                text.parse().ok().filter(|it: &f64| it.is_finite()).map(Kind::Float)
            }
            (Type::Text, Kind::Bool(_) | Kind::Int(_) | Kind::Large(_) | Kind::Float(_)) => {
                Some(Kind::Text(value.display_short()))
            }
            _ => None,
        };
        if converted.is_none() {
            self.fail(value, self.wrong_type(value, wanted))?;
        }
        Ok(Cow::Owned(converted.unwrap_or(Kind::Null)))
    }

    /// Returns an object that a file may contain only once.
    fn block(&self, wanted: Type) -> Result<Cow<'a, Kind>, Error> {
        if !self.decoder.is_file() || self.earlier.is_empty() {
            return self.expect(wanted);
        }
        let text =
            format!("'{}' expected a map, got 'slice'; this block may occur only once", self.path(true));
        self.fail(self.last.1, text).map(|()| Cow::Owned(Kind::Null))
    }

    fn int(&self) -> Result<i64, Error> {
        Ok(if let Kind::Int(number) = *self.expect(Type::Int)? { number } else { 0 })
    }

    /// Returns an integer of the unsigned type with this number of bits.
    fn unsigned(&self, bits: u32) -> Result<u64, Error> {
        let (is_file, max) = (self.decoder.is_file(), u64::MAX >> (64 - bits));
        let number = match *self.expect(if bits == 64 && !is_file { Type::Unsigned } else { Type::Int })? {
            Kind::Large(number) => return Ok(number),
            Kind::Int(number) => number,
            _ => 0,
        };
        let text = match u64::try_from(number) {
            Ok(number) if number <= max => return Ok(number),
            _ if !is_file => {
                Malformed::out_of_range(number, self.field_name(), &format!("uint{bits}")).to_string()
            }
            Ok(_) => format!("{} cannot be {number}; expected at most {max}", self.path(false)),
            Err(_) => {
                format!("{} cannot be {number}. Must be greater than or equal to zero", self.path(false))
            }
        };
        self.fail(self.last.1, text).map(|()| 0)
    }

    fn text(&self) -> Result<Cow<'a, str>, Error> {
        Ok(match self.expect(Type::Text)? {
            Cow::Borrowed(Kind::Text(text)) => text.into(),
            Cow::Owned(Kind::Text(text)) => text.into(),
            _ => "".into(),
        })
    }

    /// Returns the members of a `DurationText` as an object, if that is the struct with this name.
    fn duration(&self, struct_name: &str) -> Result<Option<Value>, Error> {
        if struct_name != "DurationText" {
            return Ok(None);
        }
        let (is_file, mut duration) = (self.decoder.is_file(), DurationText::default());
        for value in self.checked() {
            duration = match &*self.convert(value, Type::Duration)? {
                Kind::Int(nanos) => DurationText { nanos: *nanos, text: String::new() },
                Kind::Text(text) if is_file || !text.is_empty() => parse_duration(text).or_else(|error| {
                    let in_file =
                        format!("{}: invalid duration: {text:?}: {error}{DURATION_FORM}", self.path(false));
                    self.fail(value, if is_file { in_file } else { error }).map(|()| DurationText::default())
                })?,
                _ => DurationText::default(),
            };
        }
        let text = if is_file { duration.text } else { format_duration(duration.nanos) };
        let member = |key: &str, kind: Kind| Member { key: key.into(), value: kind.into() };
        let members = vec![member("nanos", Kind::Int(duration.nanos)), member("text", Kind::Text(text))];
        Ok(Some(Kind::Object(members).into()))
    }

    fn items(&'a self) -> Result<Children<'a>, Error> {
        if !self.is_repeatable() {
            let Cow::Borrowed(Kind::List(items)) = self.expect(Type::List)? else {
                return Ok(Vec::new().into());
            };
            return Ok(self.list(&mut items.iter()));
        }
        if self.earlier.is_empty() && matches!(self.last.1.kind, Kind::Object(_)) {
            return Ok(vec![self.child(Step::Item(None), self.last)].into());
        }
        Ok(self.list(&mut self.all().flat_map(|(_, value)| match &value.kind {
            Kind::List(items) => items,
            _ => std::slice::from_ref(value),
        })))
    }

    fn list(&'a self, items: &mut dyn Iterator<Item = &'a Value>) -> Children<'a> {
        let items = items.enumerate().map(|(at, item)| self.child(Step::Item(Some(at)), (self.last.0, item)));
        items.collect::<Vec<_>>().into()
    }

    fn entries(&'a self) -> Result<Children<'a>, Error> {
        let maps = match self.is_repeatable() {
            true => {
                let blocks = self.all().flat_map(|(_, value)| value.blocks());
                blocks.map(|value| self.convert(value, Type::Map)).collect::<Result<_, _>>()?
            }
            false => vec![self.expect(Type::Map)?],
        };
        Ok(maps
            .into_iter()
            .flat_map(pairs)
            .map(|pair| self.child(Step::Entry, pair))
            .collect::<Vec<_>>()
            .into())
    }

    /// Returns the last value, which may have any type. For a field in a file, a list of one object is that object.
    fn any(&self) -> &'a Kind {
        let is_field = self.decoder.is_file() && matches!(self.step, Step::Field(_));
        if is_field { &self.last.1.block().kind } else { &self.last.1.kind }
    }

    /// Returns the members of an object whose values may have any type. In a file, each key gets all its values.
    fn any_entries(&'a self) -> Children<'a> {
        let members = pairs(Cow::Borrowed(self.any()));
        if !self.decoder.is_file() {
            return members.map(|pair| self.child(Step::Entry, pair)).collect::<Vec<_>>().into();
        }
        let mut keys: BTreeMap<&str, Vec<Pair>> = BTreeMap::new();
        members.for_each(|pair| keys.entry(pair.0).or_default().push(pair));
        keys.into_values().filter_map(|all| self.child_of_all(Step::Entry, all)).collect::<Vec<_>>().into()
    }

    /// Returns the fields of a struct in their order. `duration` replaces the value of this node.
    fn fields(&'a self, fields: &[&'static str], duration: &'a Option<Value>) -> Result<Children<'a>, Error> {
        let mut members = match duration {
            Some(duration) => pairs(Cow::Borrowed(&duration.kind)).collect(),
            None => self.members()?,
        };
        let mut known = if let Step::Rest { known, .. } = &self.step { known.clone() } else { Vec::new() };
        let mut nodes = Vec::new();
        for field in fields {
            if *field == ".." {
                nodes.push(self.child(Step::Rest { members, known }, self.last));
                return Ok(nodes.into());
            }
            nodes.extend(self.field(field, &mut members, &mut known));
        }
        let unknown = members.into_iter().try_for_each(|member| self.reject_unknown(member, &known)).err();
        Ok(Children { unknown, ..nodes.into() })
    }

    /// Applies the rules of the type with this name, if it is a special type of the parent module.
    fn check_special(&self, name: &str) -> Result<(), Error> {
        match name {
            "$Object" => self.block(Type::Struct).map(drop),
            "$Settings" => self.block(Type::Map).map(drop),
            "$Unknown" => self.parent.unwrap_or(self).reject_unknown(self.last, &[]),
            "$Unsupported" => {
                self.all().filter(|(_, value)| !is_empty(value)).try_for_each(|(key, value)| {
                    let in_body = format!("json: field {key:?}");
                    let name = if self.decoder.is_file() { self.path(false) } else { in_body };
                    self.fail(value, format!("{name} is not supported by this agent"))
                })
            }
            _ => Ok(()),
        }
    }

    fn reject_unknown(&self, (key, value): Pair, known: &[String]) -> Result<(), Error> {
        if !self.decoder.is_file() {
            return Err(Error::Complete(Malformed::UnknownField(key.into())));
        }
        // Files with weak types are config entries, for which Consul puts the key into quotes.
        let name = join(&self.path(true), key);
        self.fail(
            value,
            invalid_key(&if self.decoder.is_weak { format!("{name:?}") } else { name }, (key, value), known),
        )
    }

    fn wrong_type(&self, value: &Value, wanted: Type) -> String {
        let (in_body, in_file) = match wanted {
            Type::Bool => ("bool", "bool"),
            Type::Int => ("int", "int"),
            Type::Unsigned => ("uint64", "int"),
            Type::Float => ("float64", "float64"),
            Type::Text => ("string", "string"),
            Type::Duration => ("time.Duration", "string"),
            Type::List => ("[]", "list"),
            Type::Map => ("map", "map"),
            Type::Struct => ("struct", "map"),
        };
        if self.decoder.is_file() {
            let form = if wanted == Type::Duration { DURATION_FORM } else { "" };
            return value.wrong_type(&self.path(wanted == Type::Struct), in_file) + form;
        }
        let (found, field) = (value.json_type_name(), self.field_name());
        format!("json: cannot unmarshal {found} into field {field} of type {in_body}")
    }

    /// Reports an error. In a file, decoding continues.
    fn fail(&self, value: &Value, text: String) -> Result<(), Error> {
        let Source::File(errors) = self.decoder.source else {
            return Err(Error::Complete(Malformed::Other(text)));
        };
        errors.borrow_mut().push(Diagnostic { location: value.location.clone(), text });
        Ok(())
    }

    /// Adds the place of this node to the error of a visitor, and reports it.
    fn complete(&self, error: Error) -> Error {
        let Error::Custom(error) = error else { return error };
        let text = match self.decoder.is_file() {
            true => format!("{}: {error}", self.path(false)),
            false => format!("json: invalid value in field {}: {error}", self.field_name()),
        };
        self.fail(self.last.1, text.clone()).err().unwrap_or(Error::Complete(Malformed::Other(text)))
    }

    /// Returns the name of the innermost field that contains this node.
    fn field_name(&self) -> &str {
        match &self.step {
            Step::Root(name) => name,
            Step::Field(key) => key.name(),
            _ => self.parent.map_or("", Node::field_name),
        }
    }

    /// Returns the path in a file, such as `services[0].meta[k]`. An entry that is a block follows a dot.
    fn path(&self, is_block: bool) -> String {
        let parent = |is_block| self.parent.map(|parent| parent.path(is_block)).unwrap_or_default();
        match &self.step {
            Step::Root(path) => path.to_string(),
            Step::Field(key) => join(&parent(true), &key.in_file),
            Step::Entry if is_block => join(&parent(false), self.last.0),
            Step::Entry => format!("{}[{}]", parent(false), self.last.0),
            Step::Item(Some(at)) => format!("{}[{at}]", parent(false)),
            Step::Item(None) | Step::Rest { .. } => parent(is_block),
        }
    }
}

/// Implements methods of `Deserializer` that pass one value to the visitor.
macro_rules! visit {
    ($($($method:ident)|+ => $visit:ident(|$node:ident| $value:expr),)*) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let $node = self;
            visitor.$visit($value)
        }
    )+)*};
}

impl<'de> Deserializer<'de> for &Node<'_> {
    type Error = Error;

    visit! {
        deserialize_bool => visit_bool(|node| *node.expect(Type::Bool)? == Kind::Bool(true)),
        deserialize_i8 | deserialize_i16 | deserialize_i32 | deserialize_i64 => visit_i64(|node| node.int()?),
        deserialize_u8 => visit_u64(|node| node.unsigned(8)?),
        deserialize_u16 => visit_u64(|node| node.unsigned(16)?),
        deserialize_u32 => visit_u64(|node| node.unsigned(32)?),
        deserialize_u64 => visit_u64(|node| node.unsigned(64)?),
        deserialize_f32 | deserialize_f64 => visit_f64(|node| {
            if let Kind::Float(number) = *node.expect(Type::Float)? { number } else { 0.0 }
        }),
        deserialize_char | deserialize_str | deserialize_string => visit_str(|node| &node.text()?),
        deserialize_seq => visit_seq(|node| node.items()?),
        deserialize_map => visit_map(|node| node.entries()?),
    }

    serde::forward_to_deserialize_any! { bytes byte_buf unit tuple tuple_struct identifier }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.any() {
            Kind::Object(_) | Kind::List(_)
                if matches!(self.step, Step::Entry) && !self.earlier.is_empty() =>
            {
                visitor.visit_seq(self.list(&mut self.all().map(|(_, value)| value)))
            }
            Kind::Object(_) => visitor.visit_map(self.any_entries()),
            Kind::List(items) => visitor.visit_seq(self.list(&mut items.iter())),
            Kind::Text(text) => visitor.visit_str(text),
            Kind::Int(number) => visitor.visit_i64(*number),
            Kind::Large(number) => visitor.visit_u64(*number),
            Kind::Float(number) => visitor.visit_f64(*number),
            Kind::Bool(flag) => visitor.visit_bool(*flag),
            Kind::Null => visitor.visit_unit(),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.last.1.kind == Kind::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Error> {
        self.check_special(name)?;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Error> {
        self.check_special(name)?;
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &str,
        fields: &[&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(self.fields(fields, &self.duration(name)?)?)
    }

    /// Only variants without data can be decoded. The value is the name of the variant.
    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(StrDeserializer::new(&self.text()?))
    }
}

impl<'a> From<Vec<Node<'a>>> for Children<'a> {
    fn from(nodes: Vec<Node<'a>>) -> Self {
        Children { nodes: nodes.into_iter(), current: None, unknown: None }
    }
}

impl<'a> Children<'a> {
    /// Moves to the next node, and returns the key by which serde knows it.
    fn advance(&mut self) -> Result<Option<&'a str>, Error> {
        self.current = self.nodes.next();
        let Some(node) = &self.current else { return self.unknown.take().map_or(Ok(None), Err) };
        Ok(Some(match &node.step {
            Step::Field(key) => key.field,
            Step::Rest { .. } => "..",
            _ => node.last.0,
        }))
    }
}

impl<'de> MapAccess<'de> for Children<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some(key) = self.advance()? else { return Ok(None) };
        Ok(Some(seed.deserialize(StrDeserializer::<Error>::new(key))?))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let node = self.current.as_ref().expect("serde asks for a key before its value");
        match seed.deserialize(node) {
            Err(error) => Err(node.complete(error)),
            value => value,
        }
    }
}

impl<'de> SeqAccess<'de> for Children<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        Ok(if self.advance()?.is_some() { Some(self.next_value_seed(seed)?) } else { None })
    }
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(text: T) -> Error {
        Error::Custom(text.to_string())
    }
}

impl From<Error> for Malformed {
    fn from(error: Error) -> Malformed {
        match error {
            Error::Custom(text) => Malformed::Other(text),
            Error::Complete(malformed) => malformed,
        }
    }
}

/// Returns the error for an unknown key in the block with this path, with the most similar known key.
pub fn unknown_key(path: &str, (key, value): (&str, &Value), known: &[String]) -> String {
    invalid_key(&join(path, key), (key, value), known)
}

fn invalid_key(shown: &str, (key, value): Pair, known: &[String]) -> String {
    if let Some((first, _)) = key.split_once('.')
        && known.iter().any(|known| known.eq_ignore_ascii_case(first))
    {
        return format!("invalid config key {shown}; write it as {}", nested_form(key, value));
    }
    let hint = nearest(key, known.iter().map(String::as_str)).map(|known| format!("; did you mean {known}?"));
    format!("invalid config key {shown}{}", hint.unwrap_or_default())
}

/// Writes a key with dots as nested blocks, in the syntax of its file. Texts are left out, because they may be secrets.
fn nested_form(key: &str, value: &Value) -> String {
    let shown = match value.kind {
        Kind::Bool(flag) => flag.to_string(),
        Kind::Int(number) => number.to_string(),
        Kind::Text(_) => r#""...""#.into(),
        Kind::List(_) => "[...]".into(),
        Kind::Object(_) => "{ ... }".into(),
        _ => "...".into(),
    };
    let end = " }".repeat(key.matches('.').count());
    match value.location.file.ends_with(".json") {
        true => format!(r#""{}": {shown}{end}"#, key.replace('.', r#"": { ""#)),
        false => format!("{} = {shown}{end}", key.replace('.', " { ")),
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.into() } else { format!("{path}.{key}") }
}

/// Returns the members of an object. Other values have none.
fn pairs(kind: Cow<'_, Kind>) -> impl Iterator<Item = Pair<'_>> {
    let members = if let Cow::Borrowed(Kind::Object(members)) = kind { &members[..] } else { &[] };
    members.iter().map(|member| (member.key.as_str(), &member.value))
}

/// Returns whether a value is what clients send for an unset field.
fn is_empty(value: &Value) -> bool {
    match &value.kind {
        Kind::Text(text) => text.is_empty(),
        Kind::List(items) => items.is_empty(),
        Kind::Object(members) => members.iter().all(|member| is_empty(&member.value)),
        other => matches!(other, Kind::Null | Kind::Bool(false) | Kind::Int(0)),
    }
}
