//! What a login has proved about a client, and the fields that binding rules can select from that.

use lictor_catalog::{
    Map, Text,
    filter::{Field, Filter, Found, Kind, Shape},
};

/// What is known about a client, depending on the type of its auth method.
pub enum Identity {
    Claims(LoginClaims),
    ServiceAccount(ServiceAccount),
}

/// A service account of Kubernetes.
#[derive(Debug, Default)]
pub struct ServiceAccount {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// Claims about a client, with the names from its auth method.
#[derive(Debug, Default)]
pub struct LoginClaims {
    pub value: Map<Text>,
    pub list: Map<Vec<Text>>,
}

impl Identity {
    /// Returns whether the selector of a stored binding rule applies.
    pub fn matches(&self, selector: &str) -> Result<bool, String> {
        let result = match self {
            _ if selector.is_empty() => Ok(true),
            Identity::Claims(claims) => {
                Filter::<LoginClaims>::parse_stored(selector).map(|it| it.matches(claims))
            }
            Identity::ServiceAccount(account) => {
                Filter::<ServiceAccount>::parse_stored(selector).map(|it| it.matches(account))
            }
        };
        result.map_err(|error| error.to_string())
    }

    /// Returns the value of a variable of binding rules in lower case. An empty one counts as missing.
    pub fn variable(&self, name: &str) -> Option<String> {
        let value: &str = match self {
            Identity::Claims(claims) => claims.value.get(name.strip_prefix("value.")?)?,
            Identity::ServiceAccount(account) => ServiceAccount::variable(name)?(account),
        };
        Some(value.to_ascii_lowercase()).filter(|value| !value.is_empty())
    }
}

impl ServiceAccount {
    /// Returns the function that reads a variable such as `serviceaccount.name`.
    pub fn variable(name: &str) -> Option<fn(&ServiceAccount) -> &str> {
        match name {
            "serviceaccount.namespace" => Some(|account| &account.namespace),
            "serviceaccount.name" => Some(|account| &account.name),
            "serviceaccount.uid" => Some(|account| &account.uid),
            _ => None,
        }
    }
}

impl Shape for ServiceAccount {
    type Record = ServiceAccount;

    fn field(path: &[&str]) -> Option<Field<ServiceAccount>> {
        let read = ServiceAccount::variable(&path.join("."))?;
        Field::new(Kind::Text, move |account: &ServiceAccount, holds| holds(Found::Text(read(account))))
    }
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
