//! JSON values as a public type. Bodies of requests are decoded by `syntax::decode`.

use serde::Deserialize;

use super::{
    decode::Object,
    tree::{Kind, Member, Value},
};

/// A JSON value. Unlike `serde_json::Value`, it preserves the order of keys, and repeated keys.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "Value")]
pub enum Json {
    Null,
    Bool(bool),
    Int(i64),
    /// An integer above `i64::MAX`.
    Large(u64),
    Float(f64),
    Text(String),
    List(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Returns Go's name of the type, for error messages.
    pub fn kind(&self) -> &'static str {
        Value::from(self.clone()).json_type_name()
    }
}

impl From<Value> for Json {
    fn from(value: Value) -> Json {
        match value.kind {
            Kind::Null => Json::Null,
            Kind::Bool(flag) => Json::Bool(flag),
            Kind::Int(number) => Json::Int(number),
            Kind::Large(number) => Json::Large(number),
            Kind::Float(number) => Json::Float(number),
            Kind::Text(text) => Json::Text(text),
            Kind::List(items) => Json::List(items.into_iter().map(Json::from).collect()),
            Kind::Object(members) => {
                Json::Object(members.into_iter().map(|it| (it.key, it.value.into())).collect())
            }
        }
    }
}

impl From<Json> for Value {
    fn from(json: Json) -> Value {
        let member = |(key, value): (String, Json)| Member { key, value: value.into() };
        Value::from(match json {
            Json::Null => Kind::Null,
            Json::Bool(flag) => Kind::Bool(flag),
            Json::Int(number) => Kind::Int(number),
            Json::Large(number) => Kind::Large(number),
            Json::Float(number) => Kind::Float(number),
            Json::Text(text) => Kind::Text(text),
            Json::List(items) => Kind::List(items.into_iter().map(Value::from).collect()),
            Json::Object(pairs) => Kind::Object(pairs.into_iter().map(member).collect()),
        })
    }
}

impl From<Vec<(String, Json)>> for Object {
    fn from(pairs: Vec<(String, Json)>) -> Object {
        Object(Json::Object(pairs).into())
    }
}
