//! The functions of address templates, and the values with which they compute.

use std::{net::IpAddr, sync::Arc};

use super::{
    address::Interface,
    select::{Filters, sort},
};
use lictor_catalog::suggest::nearest;

#[derive(Clone, PartialEq)]
pub enum Value {
    Text(String),
    Number(i64),
    Bool(bool),
    Address(Interface),
    List(Arc<[Interface]>),
}

/// The functions on a host with certain interfaces.
pub struct Functions<'a> {
    interfaces: &'a [Interface],
    /// The address of an invited agent.
    own_address: Option<IpAddr>,
    filters: Filters,
}

/// A call of each function, for errors.
const EXAMPLES: &[&str] = &[
    "GetAllInterfaces",
    "GetDefaultInterfaces",
    "GetPrivateInterfaces",
    "GetPublicInterfaces",
    "GetAgentIP",
    "GetPrivateIP",
    "GetPrivateIPs",
    "GetPublicIP",
    "GetPublicIPs",
    "GetInterfaceIP \"eth0\"",
    "GetInterfaceIPs \"eth0\"",
    "include \"name\" \"eth0\" LIST",
    "exclude \"name\" \"eth0\" LIST",
    "sort \"default\" LIST",
    "unique \"name\" LIST",
    "limit 1 LIST",
    "offset 1 LIST",
    "math \"network\" \"+1\" LIST",
    "attr \"address\" LIST",
    "Attr \"address\" ADDRESS",
    "join \"address\" \" \" LIST",
    "index LIST 0",
    "len LIST",
    "eq A B",
    "ne A B",
    "not A",
    "and A B",
    "or A B",
    "print A B",
    "printf \"%s:8301\" A",
];

impl Value {
    pub fn is_true(&self) -> bool {
        match self {
            Value::Text(text) => !text.is_empty(),
            Value::Number(number) => *number != 0,
            Value::Bool(flag) => *flag,
            Value::Address(_) => true,
            Value::List(list) => !list.is_empty(),
        }
    }

    /// Returns the value as it appears in the output.
    pub fn text(&self) -> Result<String, String> {
        match self {
            Value::Text(text) => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            Value::Bool(flag) => Ok(flag.to_string()),
            Value::Address(_) | Value::List(_) => {
                Err("found interfaces; expected a text, as after | attr \"address\"".into())
            }
        }
    }

    fn count(&self) -> Result<i64, String> {
        let text = self.text()?;
        text.parse().map_err(|_| format!("found {text:?}; expected a number"))
    }
}

impl<'a> Functions<'a> {
    pub fn new(interfaces: &'a [Interface], own_address: Option<IpAddr>) -> Self {
        Functions { interfaces, own_address, filters: Filters::default() }
    }

    pub fn call(&mut self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        use Value::{Address, Bool, List, Number, Text};
        let all = self.interfaces;
        let sorted = |criteria: &str, is_kept: &dyn Fn(&Interface) -> bool| {
            let mut kept: Vec<Interface> = all.iter().filter(|it| is_kept(it)).cloned().collect();
            sort(&mut kept, criteria).map(|()| kept)
        };
        let private = || sorted("default,type,size", &|it| it.is_up() && it.is_private());
        let public = || sorted("default,type,size", &|it| it.is_up() && it.is_public());
        Ok(match (name, arguments) {
            ("GetAllInterfaces", []) => List(all.into()),
            ("GetDefaultInterfaces", []) => {
                List(all.iter().filter(|it| it.has_default_route).cloned().collect())
            }
            ("GetPrivateInterfaces", []) => List(private()?.into()),
            ("GetPublicInterfaces", []) => List(public()?.into()),
            ("GetAgentIP", []) => Text(self.own_address.map(|ip| ip.to_string()).unwrap_or_default()),
            ("GetPrivateIP", []) => first("address", &private()?)?,
            ("GetPublicIP", []) => first("address", &public()?)?,
            ("GetPrivateIPs", []) => join("address", " ", &sorted("size", &Interface::is_private)?)?,
            ("GetPublicIPs", []) => join("address", " ", &sorted("size", &Interface::is_public)?)?,
            ("GetInterfaceIP", [Text(pattern)]) => {
                let has_name = self.filters.filter("name", pattern)?;
                first("address", &sorted("size", &|it| has_name(it) && it.is_forwardable())?)?
            }
            ("GetInterfaceIPs", [Text(pattern)]) => {
                join("address", " ", &sorted("size", &self.filters.filter("name", pattern)?)?)?
            }
            ("include" | "exclude", [Text(selector), operand, List(list)]) => {
                let matches = self.filters.filter(selector, &operand.text()?)?;
                List(list.iter().filter(|it| matches(it) == (name == "include")).cloned().collect())
            }
            ("sort", [Text(criteria), List(list)]) => {
                let mut list = list.to_vec();
                sort(&mut list, criteria)?;
                List(list.into())
            }
            ("unique", [Text(attribute), List(list)]) => {
                let named = list.iter().map(|it| Ok((it.attribute(attribute)?, it.clone())));
                let mut named = named.collect::<Result<Vec<_>, String>>()?;
                named.dedup_by(|a, b| a.0 == b.0);
                List(named.into_iter().map(|(_, interface)| interface).collect())
            }
            ("limit", [count, List(list)]) => {
                let count = usize::try_from(count.count()?).map_err(|_| "expected 0 or more")?;
                List(list.iter().take(count).cloned().collect())
            }
            ("offset", [count, List(list)]) => {
                let count = count.count()?;
                let distance = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
                let start = if count < 0 { list.len().saturating_sub(distance) } else { distance };
                List(list.iter().skip(start).cloned().collect())
            }
            ("math", [Text(operation), operand, List(list)]) => {
                let operand = operand.text()?;
                List(list.iter().map(|it| it.moved(operation, &operand)).collect::<Result<_, _>>()?)
            }
            ("attr" | "Attr", [Text(attribute), List(list)]) => first(attribute, list)?,
            ("attr" | "Attr", [Text(attribute), Address(it)]) => Text(it.attribute(attribute)?),
            ("join", [Text(attribute), Text(separator), List(list)]) => join(attribute, separator, list)?,
            ("index", [List(list), Number(at)]) => {
                let found = usize::try_from(*at).ok().and_then(|at| list.get(at));
                Address(found.ok_or_else(|| format!("the list has no address at {at}"))?.clone())
            }
            ("len", [List(list)]) => Number(list.len() as i64),
            ("len", [Text(text)]) => Number(text.len() as i64),
            ("eq", [value, others @ ..]) if !others.is_empty() => Bool(others.contains(value)),
            ("ne", [a, b]) => Bool(a != b),
            ("not", [value]) => Bool(!value.is_true()),
            ("and" | "or", [earlier @ .., last]) => {
                earlier.iter().find(|value| value.is_true() == (name == "or")).unwrap_or(last).clone()
            }
            ("print", values) => Text(values.iter().map(Value::text).collect::<Result<_, _>>()?),
            ("printf", [Text(format), values @ ..]) => Text(printf(format, values)?),
            _ => return Err(wrong_call(name)),
        })
    }
}

/// Returns an attribute of the first address, or an empty text if there is none.
fn first(attribute: &str, list: &[Interface]) -> Result<Value, String> {
    join(attribute, "", list.get(..1).unwrap_or_default())
}

fn join(attribute: &str, separator: &str, list: &[Interface]) -> Result<Value, String> {
    let texts = list.iter().map(|it| it.attribute(attribute)).collect::<Result<Vec<_>, _>>()?;
    Ok(Value::Text(texts.join(separator)))
}

fn printf(format: &str, values: &[Value]) -> Result<String, String> {
    let (mut text, mut letters, mut values) = (String::new(), format.chars(), values.iter());
    while let Some(letter) = letters.next() {
        match (letter == '%').then(|| letters.next()) {
            None | Some(Some('%')) => text.push(letter),
            Some(Some('s' | 'd' | 'v')) => text += &values.next().ok_or("an argument is missing")?.text()?,
            Some(_) => return Err(format!("found {format:?}; expected %s, %d or %v")),
        }
    }
    Ok(text)
}

fn wrong_call(name: &str) -> String {
    let name_of = |example: &'static str| example.split(' ').next().unwrap_or(example);
    match EXAMPLES.iter().find(|example| name_of(example) == name) {
        Some(example) => format!("wrong arguments; expected a call such as {example}"),
        None => {
            let similar = nearest(name, EXAMPLES.iter().map(|example| name_of(example)));
            format!(
                "unknown function{}",
                similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default()
            )
        }
    }
}
