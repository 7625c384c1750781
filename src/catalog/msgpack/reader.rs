//! Reads MessagePack as `rmp_serde` writes it with field names.
//!
//! The reader of `rmp_serde` offers each value to its record in every possible form, and the compiler generates code for
//! all forms. This reader accepts only the form that the record asks for. Its generic functions are a line or two.

use serde::de::{self, DeserializeSeed, Error as _, Visitor, value::Error};

/// Maximum nesting depth, about twice what valid records need. Deeper values are rejected, because decoding them could
/// overflow the stack.
const DEPTH_MAX: usize = 96;

/// The bytes that are not decoded yet.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    depth: usize,
}

/// A scalar, or the start of a list or a map with its length.
#[derive(Clone, Copy)]
enum Token<'a> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Negative(i64),
    Float(f64),
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    List(usize),
    Map(usize),
}

/// The remaining items of a list, or the remaining pairs of a map.
struct Items<'r, 'a> {
    reader: &'r mut Reader<'a>,
    left: usize,
}

/// A variant of an enum. It is written as its name, or as a map from its name to its content.
struct Variant<'r, 'a> {
    reader: &'r mut Reader<'a>,
    has_content: bool,
}

type Result<T> = std::result::Result<T, Error>;

const NIL: u8 = 0xc0;

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes, depth: 0 }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| Error::custom("the data ends within a value"))
    }

    fn number(&mut self, length: usize) -> Result<u64> {
        Ok(self.take(length)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn length(&mut self, length: usize) -> Result<usize> {
        usize::try_from(self.number(length)?).map_err(Error::custom)
    }

    fn token(&mut self) -> Result<Token<'a>> {
        let marker = self.take(1)?[0];
        Ok(match marker {
            ..0x80 => Token::Unsigned(marker.into()),
            0x80..0x90 => Token::Map((marker - 0x80).into()),
            0x90..0xa0 => Token::List((marker - 0x90).into()),
            0xa0..0xc0 => Token::Text(self.take((marker - 0xa0).into())?),
            NIL => Token::Nil,
            0xc2 | 0xc3 => Token::Bool(marker == 0xc3),
            0xc4..=0xc6 => {
                Token::Bytes(self.length(1 << (marker - 0xc4)).and_then(|bytes| self.take(bytes))?)
            }
            0xca => Token::Float(f32::from_bits(self.number(4)? as u32).into()),
            0xcb => Token::Float(f64::from_bits(self.number(8)?)),
            0xcc..=0xcf => Token::Unsigned(self.number(1 << (marker - 0xcc))?),
            0xd0..=0xd3 => {
                let unused_bits = 64 - (8 << (marker - 0xd0));
                let number = (self.number(1 << (marker - 0xd0))? << unused_bits).cast_signed() >> unused_bits;
                u64::try_from(number).map_or(Token::Negative(number), Token::Unsigned)
            }
            0xd9..=0xdb => Token::Text(self.length(1 << (marker - 0xd9)).and_then(|bytes| self.take(bytes))?),
            0xdc | 0xdd => Token::List(self.length(2 << (marker - 0xdc))?),
            0xde | 0xdf => Token::Map(self.length(2 << (marker - 0xde))?),
            0xe0.. => Token::Negative(marker.cast_signed().into()),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => {
                return Err(Error::custom(format!("unknown type {marker:#x}")));
            }
        })
    }

    fn text(&mut self) -> Result<&'a str> {
        match self.token()? {
            Token::Text(bytes) | Token::Bytes(bytes) => str::from_utf8(bytes).map_err(Error::custom),
            other => Err(other.instead_of("a text")),
        }
    }

    fn open_list(&mut self) -> Result<Items<'_, 'a>> {
        match self.token()? {
            Token::List(length) => self.open(length),
            other => Err(other.instead_of("a list")),
        }
    }

    fn open_map(&mut self) -> Result<Items<'_, 'a>> {
        match self.token()? {
            Token::Map(length) => self.open(length),
            other => Err(other.instead_of("a map")),
        }
    }

    fn open(&mut self, length: usize) -> Result<Items<'_, 'a>> {
        if self.depth == DEPTH_MAX {
            return Err(Error::custom("depth limit exceeded"));
        }
        self.depth += 1;
        Ok(Items { reader: self, left: length })
    }

    /// Skips a value of any depth, such as a field that only a newer version knows.
    fn skip(&mut self) -> Result<()> {
        let mut left: usize = 1;
        while left > 0 {
            left = (left - 1).saturating_add(match self.token()? {
                Token::List(length) => length,
                Token::Map(length) => length.saturating_mul(2),
                _ => 0,
            });
        }
        Ok(())
    }

    fn peek(&self) -> Result<Token<'a>> {
        Reader::new(self.rest).token()
    }
}

impl Token<'_> {
    #[cold]
    fn instead_of(self, expected: &str) -> Error {
        let found = match self {
            Token::Nil => "nil",
            Token::Bool(_) => "a boolean",
            Token::Unsigned(_) | Token::Negative(_) | Token::Float(_) => "a number",
            Token::Text(_) => "a text",
            Token::Bytes(_) => "bytes",
            Token::List(_) => "a list",
            Token::Map(_) => "a map",
        };
        Error::custom(format!("found {found}, expected {expected}"))
    }
}

impl Items<'_, '_> {
    fn has_next(&mut self) -> bool {
        self.left.checked_sub(1).map(|left| self.left = left).is_some()
    }

    fn close(self) -> Result<()> {
        self.reader.depth -= 1;
        if self.left == 0 { Ok(()) } else { Err(Error::custom(format!("{} items too many", self.left))) }
    }
}

/// Defines methods of `Deserializer` that ignore their hints and call another method.
macro_rules! forward {
    ($($($method:ident($($hint:ty),*))+ => $target:ident;)+) => {$($(
        fn $method<V: Visitor<'a>>(self, $(_: $hint,)* visitor: V) -> Result<V::Value> {
            self.$target(visitor)
        }
    )+)+};
}

impl<'a> de::Deserializer<'a> for &mut Reader<'a> {
    type Error = Error;

    forward! {
        deserialize_bool() deserialize_f32() deserialize_f64() deserialize_unit() => scalar;
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() => scalar;
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() => scalar;
        deserialize_char() deserialize_string() deserialize_identifier() => deserialize_str;
        deserialize_byte_buf() => deserialize_bytes;
        deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize) => deserialize_seq;
        deserialize_struct(&'static str, &'static [&'static str]) => deserialize_map;
        deserialize_unit_struct(&'static str) => deserialize_ignored_any;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        match self.peek()? {
            Token::Text(_) => self.deserialize_str(visitor),
            Token::Bytes(_) | Token::List(_) => self.deserialize_bytes(visitor),
            Token::Map(_) => self.deserialize_map(visitor),
            _ => self.scalar(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.text()?)
    }

    /// Also accepts a list, which is the form of a `Vec<u8>`.
    fn deserialize_bytes<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        match self.peek()? {
            Token::Bytes(bytes) | Token::Text(bytes) => {
                self.skip().and_then(|()| visitor.visit_borrowed_bytes(bytes))
            }
            _ => self.deserialize_seq(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        match self.rest.first() {
            Some(&NIL) => self.skip().and_then(|()| visitor.visit_none()),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.open_list()?;
        let value = visitor.visit_seq(&mut items);
        if value.is_ok() {
            items.close()?;
        }
        value
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        let mut pairs = self.open_map()?;
        let value = visitor.visit_map(&mut pairs);
        if value.is_ok() {
            pairs.close()?;
        }
        value
    }

    fn deserialize_enum<V: Visitor<'a>>(self, _: &'static str, _: &[&str], visitor: V) -> Result<V::Value> {
        if !matches!(self.peek()?, Token::Map(1)) {
            return visitor.visit_enum(Variant { reader: self, has_content: false });
        }
        let reader = self.open_map()?.reader;
        let value = visitor.visit_enum(Variant { reader, has_content: true });
        self.depth -= 1;
        value
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        self.skip()?;
        visitor.visit_unit()
    }
}

impl<'a> Reader<'a> {
    fn scalar<V: Visitor<'a>>(&mut self, visitor: V) -> Result<V::Value> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(number) => visitor.visit_u64(number),
            Token::Negative(number) => visitor.visit_i64(number),
            Token::Float(number) => visitor.visit_f64(number),
            other => Err(other.instead_of("a number, a boolean or nil")),
        }
    }
}

impl<'a> de::SeqAccess<'a> for Items<'_, 'a> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.has_next() { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(self.reader.rest.len()))
    }
}

impl<'a> de::MapAccess<'a> for Items<'_, 'a> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        de::SeqAccess::size_hint(self)
    }
}

impl<'a> de::EnumAccess<'a> for Variant<'_, 'a> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'r, 'a> Variant<'r, 'a> {
    fn content(self) -> Result<&'r mut Reader<'a>> {
        if self.has_content { Ok(self.reader) } else { Err(Error::custom("a variant lacks its content")) }
    }
}

impl<'a> de::VariantAccess<'a> for Variant<'_, 'a> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { de::Deserialize::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'a>>(self, _: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.content()?, visitor)
    }

    fn struct_variant<V: Visitor<'a>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_map(self.content()?, visitor)
    }
}
