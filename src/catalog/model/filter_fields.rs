//! The fields that filters can select from the records of the catalog. They have the names of the JSON responses, but
//! are read from the records directly.

use serde_json::Value;

use super::{
    map::Map,
    ports::NamedPort,
    record::{Check, Node, Service, ServiceAddress},
};
use crate::{
    Text,
    filter::{Field, Found, Kind, Predicate, Shape},
    index::group::Instance,
};

/// A node, as listed by `/catalog/nodes`.
pub struct NodeRecord;
/// An instance, as listed by `/catalog/service` and `/catalog/services`. Fields of the service begin with `Service`.
pub struct CatalogService;
/// A service, as listed by `/catalog/node` and `/agent/services`.
pub struct ServiceRecord;
/// A check, as listed by `/health/checks`, `/health/node`, `/health/state` and `/agent/checks`.
pub struct HealthCheck;
/// An instance with its node and checks, as listed by `/health/service`.
pub struct HealthService;
/// An instance, as the subsets of resolvers select it. It has no named ports, because older agents and servers of other
/// datacenters receive these filters, too, and could not evaluate them.
pub(crate) struct SubsetMember;

impl<V: 'static> Map<V> {
    /// Returns a field for the keys of a map, or for one of its values.
    pub fn field<T: 'static>(
        path: &[&str],
        get: fn(&T) -> Option<&Map<V>>,
        value: impl FnOnce(&[&str]) -> Option<Field<V>>,
    ) -> Option<Field<T>> {
        let Some((key, rest)) = path.split_first() else {
            return Field::new(Kind::Keys, move |record, holds| {
                let map = get(record);
                let has = |key: &str| map.is_some_and(|map| map.get(key).is_some());
                holds(Found::Keys { is_empty: map.is_none_or(Map::is_empty), has: &has })
            });
        };
        let (key, value) = (key.to_string(), value(rest)?);
        Field::new(value.kind, move |record, holds| match get(record).and_then(|map| map.get(&key)) {
            Some(found) => value.any(found, holds),
            None => holds(Found::Missing),
        })
    }
}

impl Shape for NodeRecord {
    type Record = Node;

    fn field(path: &[&str]) -> Option<Field<Node>> {
        match path {
            ["ID"] => Field::new(Kind::Text, |node: &Node, holds| {
                let mut id = [0; uuid::fmt::Hyphenated::LENGTH];
                holds(Found::Text(node.id.map_or("", |uuid| uuid.hyphenated().encode_lower(&mut id))))
            }),
            ["Node"] => Field::text(|node: &Node| &node.name),
            ["Address"] => Field::text(|node: &Node| &node.address),
            ["Datacenter"] => Field::text(|node: &Node| &node.datacenter),
            ["PeerName"] => Field::text(|_| ""),
            ["TaggedAddresses", rest @ ..] => {
                Map::field(rest, |node: &Node| node.tagged_addresses.as_ref(), text)
            }
            ["Meta", rest @ ..] => Map::field(rest, |node: &Node| node.meta.as_ref(), text),
            _ => None,
        }
    }
}

impl Shape for ServiceRecord {
    type Record = Service;

    fn field(path: &[&str]) -> Option<Field<Service>> {
        match path {
            ["Kind"] => Field::text(|service: &Service| &service.kind),
            ["ID"] => Field::text(|service: &Service| &service.id),
            ["Service"] => Field::text(|service: &Service| &service.name),
            ["Tags"] => Field::texts(|service: &Service| &service.tags),
            ["Meta", rest @ ..] => Map::field(rest, |service: &Service| service.meta.as_ref(), text),
            ["Port"] => Field::number(|service: &Service| service.port.into()),
            ["Ports", rest @ ..] => ports(rest),
            ["Address"] => Field::text(|service: &Service| &service.address),
            ["SocketPath"] => Field::text(|service: &Service| &service.socket_path),
            ["TaggedAddresses", rest @ ..] => {
                Map::field(rest, |service: &Service| service.tagged_addresses.as_ref(), address)
            }
            ["Weights"] | ["Connect"] => Field::no_operator(),
            ["Weights", "Passing"] => Field::number(|service: &Service| service.weights.passing.into()),
            ["Weights", "Warning"] => Field::number(|service: &Service| service.weights.warning.into()),
            ["EnableTagOverride"] => Field::flag(|service: &Service| service.enable_tag_override),
            ["Proxy", rest @ ..] => proxy(rest),
            ["Connect", "Native"] => Field::flag(|service: &Service| service.connect_native),
            ["PeerName"] => Field::text(|_| ""),
            _ => None,
        }
    }
}

/// Returns the list of the named ports, or a field of them. The test is true if it is true for any port.
fn ports(path: &[&str]) -> Option<Field<Service>> {
    let field = match path {
        [] => {
            return Field::new(Kind::List, |service: &Service, holds| {
                holds(Found::List { is_empty: service.ports.is_empty() })
            });
        }
        ["Name"] => Field::text(|port: &NamedPort| &port.name)?,
        ["Port"] => Field::number(|port: &NamedPort| port.port.into())?,
        ["Default"] => Field::flag(|port: &NamedPort| port.default)?,
        _ => return None,
    };
    Field::new(field.kind, move |service: &Service, holds| {
        service.ports.iter().any(|it| field.any(it, holds))
    })
}

/// Returns a field of the `Proxy` object. For lists, the test is true if it is true for any item.
fn proxy(path: &[&str]) -> Option<Field<Service>> {
    let kind = match path {
        [] | ["MeshGateway" | "Expose" | "TransparentProxy"] => return Field::no_operator(),
        ["DestinationServiceName"] => {
            return Field::text(|service: &Service| service.proxy.as_ref().map_or("", |it| &it.destination));
        }
        ["DestinationServiceID" | "LocalServiceAddress" | "Mode"] | ["MeshGateway", "Mode"] => Kind::Text,
        ["LocalServicePort"] | ["TransparentProxy", "OutboundListenerPort"] => Kind::Number,
        ["Expose", "Checks"] => Kind::Flag,
        ["Upstreams"] | ["Expose", "Paths"] => Kind::List,
        [
            "Upstreams",
            "DestinationType"
            | "DestinationNamespace"
            | "DestinationName"
            | "Datacenter"
            | "LocalBindAddress",
        ]
        | ["Upstreams", "MeshGateway", "Mode"]
        | ["Expose", "Paths", "Path" | "Protocol"] => Kind::Text,
        ["Upstreams", "LocalBindPort"] | ["Expose", "Paths", "ListenerPort" | "LocalPathPort"] => {
            Kind::Number
        }
        ["Expose", "Paths", "ParsedFromCheck"] => Kind::Flag,
        _ => return None,
    };
    let path: Vec<String> = path.iter().map(|key| key.to_string()).collect();
    Field::new(kind, move |service: &Service, holds| {
        let proxy = service.proxy.as_ref().and_then(|proxy| serde_json::from_str(&proxy.json).ok());
        any_at(&proxy.unwrap_or_default(), &path, kind, holds)
    })
}

/// Returns whether `holds` is true for a value at `path`. A missing key has an empty value, and a missing list no
/// items.
fn any_at(value: &Value, path: &[String], kind: Kind, holds: Predicate) -> bool {
    match (path, value) {
        ([key, rest @ ..], Value::Object(_) | Value::Null) => match value.get(key) {
            None if !rest.is_empty() && ["Upstreams", "Paths"].contains(&&**key) => false,
            found => any_at(found.unwrap_or(&Value::Null), rest, kind, holds),
        },
        ([_, ..], Value::Array(items)) => items.iter().any(|item| any_at(item, path, kind, holds)),
        _ => holds(match kind {
            Kind::Number => Found::Number(value.as_i64().unwrap_or(0).into()),
            Kind::Flag => Found::Flag(value.as_bool().unwrap_or(false)),
            Kind::List => Found::List { is_empty: value.as_array().is_none_or(Vec::is_empty) },
            _ => Found::Text(value.as_str().unwrap_or_default()),
        }),
    }
}

impl Shape for CatalogService {
    type Record = Instance;

    fn field(path: &[&str]) -> Option<Field<Instance>> {
        let (first, rest) = path.split_first()?;
        let node_field =
            |path: &[&str]| NodeRecord::field(path)?.nested_in(|instance: &Instance| &*instance.node);
        match (*first, first.strip_prefix("Service")) {
            ("NodeMeta", _) => node_field(&[&["Meta"], rest].concat()),
            ("Meta" | "ServicePeerName" | "Service" | "ServiceService", _) => None,
            ("ServiceName", _) if rest.is_empty() => Self::service_field(&["Service"]),
            (_, Some("Name")) => None,
            (_, Some(name)) => Self::service_field(&[&[name], rest].concat()),
            _ => node_field(path),
        }
    }
}

impl CatalogService {
    fn service_field(path: &[&str]) -> Option<Field<Instance>> {
        ServiceRecord::field(path)?.nested_in(|instance: &Instance| &*instance.service)
    }
}

impl Shape for HealthCheck {
    type Record = Check;

    fn field(path: &[&str]) -> Option<Field<Check>> {
        match path {
            ["Node"] => Field::text(|check: &Check| &check.node),
            ["CheckID"] => Field::text(|check: &Check| &check.id),
            ["Name"] => Field::text(|check: &Check| &check.name),
            ["Status"] => Field::text(|check: &Check| check.status.as_str()),
            ["Notes"] => Field::text(|check: &Check| &check.notes),
            ["Output"] => Field::text(|check: &Check| &check.output),
            ["ServiceID"] => Field::text(|check: &Check| &check.service_id),
            ["ServiceName"] => Field::text(|check: &Check| &check.service_name),
            ["ServiceTags"] => Field::texts(|check: &Check| &check.service_tags),
            ["Type"] => Field::text(|check: &Check| &check.kind),
            ["Interval"] => Field::text(|check: &Check| &check.interval),
            ["Timeout"] => Field::text(|check: &Check| &check.timeout),
            ["ExposedPort"] => Field::number(|check: &Check| check.exposed_port.into()),
            ["PeerName"] => Field::text(|_| ""),
            _ => None,
        }
    }
}

impl Shape for HealthService {
    type Record = Instance;

    fn field(path: &[&str]) -> Option<Field<Instance>> {
        match path {
            ["Node" | "Service"] => Field::no_operator(),
            ["Node", rest @ ..] => NodeRecord::field(rest)?.nested_in(|instance: &Instance| &*instance.node),
            ["Service", rest @ ..] => CatalogService::service_field(rest),
            ["Checks"] => Field::new(Kind::List, |instance: &Instance, holds| {
                holds(Found::List { is_empty: instance.node_checks.is_empty() && instance.checks.is_empty() })
            }),
            ["Checks", rest @ ..] => {
                let check = HealthCheck::field(rest)?;
                Field::new(check.kind, move |instance: &Instance, holds| {
                    let mut all = instance.node_checks.iter().chain(instance.checks.iter());
                    all.any(|one| check.any(one, holds))
                })
            }
            _ => None,
        }
    }
}

impl Shape for SubsetMember {
    type Record = Instance;

    fn field(path: &[&str]) -> Option<Field<Instance>> {
        HealthService::field(path).filter(|_| !path.starts_with(&["Service", "Ports"]))
    }
}

/// Returns the field for a string in a map. `path` must be empty, because a string has no fields.
fn text(path: &[&str]) -> Option<Field<Text>> {
    if path.is_empty() { Field::text(|text: &Text| text) } else { None }
}

fn address(path: &[&str]) -> Option<Field<ServiceAddress>> {
    match path {
        [] => Field::no_operator(),
        ["Address"] => Field::text(|address: &ServiceAddress| &address.address),
        ["Port"] => Field::number(|address: &ServiceAddress| address.port.into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::Filter;

    fn invalid<S: Shape>(text: &str) -> String {
        let fault = Filter::<S>::parse(text).err().expect(text).to_string();
        fault
            .strip_prefix("Failed to create boolean expression evaluator: ")
            .expect("the error begins with the prefix")
            .into()
    }

    #[test]
    fn errors_have_the_text_of_consul() {
        let table = [
            ("Foo == 1", r#"Selector "Foo" is not valid"#),
            ("serviceName == 1", r#"Selector "serviceName" is not valid"#),
            ("ServiceName.x == 1", r#"Selector "ServiceName.x" is not valid"#),
            (r#"NodeMeta["a-b"].c == 1"#, r#"Selector "NodeMeta.a-b.c" is not valid"#),
            ("ServicePeerName == x", r#"Selector "ServicePeerName" is not valid"#),
            ("ServiceTags == x", r#"Invalid match operator "Equal" for selector "ServiceTags""#),
            ("ServiceTags matches x", r#"Invalid match operator "Matches" for selector "ServiceTags""#),
            ("ServiceName is empty", r#"Invalid match operator "Is Empty" for selector "ServiceName""#),
            ("Node is not empty", r#"Invalid match operator "Is Not Empty" for selector "Node""#),
            ("ServiceWeights != 1", r#"Invalid match operator "Not Equal" for selector "ServiceWeights""#),
            ("8 not in ServicePort", r#"Invalid match operator "Not In" for selector "ServicePort""#),
            ("8 in ServicePort", r#"Invalid match operator "In" for selector "ServicePort""#),
            (
                "ServicePort not matches 8",
                r#"Invalid match operator "Not Matches" for selector "ServicePort""#,
            ),
            (
                "ServicePort == abc",
                r#"Failed to coerce value "abc" for selector "ServicePort": strconv.ParseInt: parsing "abc": invalid syntax"#,
            ),
            (
                "ServicePort == 80.5",
                r#"Failed to coerce value "80.5" for selector "ServicePort": strconv.ParseInt: parsing "80.5": invalid syntax"#,
            ),
            (
                "ServicePort == 9223372036854775808",
                r#"Failed to coerce value "9223372036854775808" for selector "ServicePort": strconv.ParseInt: parsing "9223372036854775808": value out of range"#,
            ),
            (
                "ServiceEnableTagOverride == yes",
                r#"Failed to coerce value "yes" for selector "ServiceEnableTagOverride": strconv.ParseBool: parsing "yes": invalid syntax"#,
            ),
            (
                "ServiceName matches `[`",
                r#"Failed to compile regular expression "[": error parsing regexp: unclosed character class"#,
            ),
        ];
        for (text, fault) in table {
            assert_eq!(invalid::<CatalogService>(text), fault, "{text}");
        }
        assert!(invalid::<HealthService>("Foo.Bar == x").contains("Selector \"Foo.Bar\""));
        assert!(invalid::<HealthService>("Service.Proxy == x").contains("operator \"Equal\""));
    }
}
