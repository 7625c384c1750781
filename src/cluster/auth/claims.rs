//! The claims about a client that logs in, and the fields that the selectors of binding rules can select from them.

use lictor_catalog::{
    Map, Text,
    filter::{Field, Found, Kind, Shape},
};

/// Claims about a client, with the names from its auth method.
#[derive(Debug, Default)]
pub struct LoginClaims {
    pub value: Map<Text>,
    pub list: Map<Vec<Text>>,
}

/// A missing claim counts as an empty text or list. In other maps, a missing key satisfies `matches`. For claims, this
/// would give rights to clients that lack the claim.
impl Shape for LoginClaims {
    type Record = LoginClaims;

    fn field(path: &[&str]) -> Option<Field<LoginClaims>> {
        match *path {
            ["value"] => Map::field(&[], |claims: &LoginClaims| Some(&claims.value), |_| None),
            ["list"] => Map::field(&[], |claims: &LoginClaims| Some(&claims.list), |_| None),
            ["value", key] => {
                let key = key.to_string();
                Field::new(Kind::Text, move |claims: &LoginClaims, holds| {
                    holds(Found::Text(claims.value.get(&key).map_or("", |value| value)))
                })
            }
            ["list", key] => {
                let key = key.to_string();
                Field::new(Kind::Texts, move |claims: &LoginClaims, holds| {
                    holds(Found::Texts(claims.list.get(&key).map_or(&[], |items| items)))
                })
            }
            _ => None,
        }
    }
}
