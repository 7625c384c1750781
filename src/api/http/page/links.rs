//! Translates the paths of Consul's UI, such as `dc1/services/web`, into the parameters of this page.

use url::form_urlencoded::Serializer;

use crate::http::request::query::decode;

/// Returns the query string of the view that a path below the page means. `None` if Consul's UI has no such path.
pub fn query_of(path: &str) -> Option<String> {
    let path = decode(path)?;
    // The paths of Consul Enterprise begin with a partition and a namespace.
    let parts: Vec<&str> = path.split('/').skip_while(|part| part.starts_with(['_', '~'])).collect();
    let (datacenter, rest) =
        parts.split_first().filter(|(name, _)| !name.is_empty() && !name.contains('.'))?;
    let view = |name: &str| vec![("view", name.to_string())];
    let access = |list: &str| vec![("view", "access".to_string()), ("list", list.to_string())];
    let parameters = match rest {
        ["kv", key @ ..] => vec![of_key(key)],
        _ => match *rest.strip_suffix(&[""]).unwrap_or(rest) {
            ["overview", ..] => Vec::new(),
            [list @ ("services" | "nodes")] => view(list),
            ["services", service, "instances", _node, id, ..] => {
                vec![("service", service.to_string()), ("search", id.to_string())]
            }
            ["services" | "routing-config", service, ..] => vec![("service", service.to_string())],
            ["nodes", node, ..] => vec![("node", node.to_string())],
            ["intentions", ..] => view("intentions"),
            ["acls", list @ ("tokens" | "policies" | "roles"), id] if id != "create" => {
                [access(list), vec![("search", id.to_string())]].concat()
            }
            ["acls", list @ ("tokens" | "policies" | "roles"), ..] => access(list),
            ["acls", ..] => view("access"),
            _ => return None,
        },
    };
    Some(Serializer::new(String::new()).append_pair("dc", datacenter).extend_pairs(parameters).finish())
}

/// Returns the parameter for the parts of a path after `kv`. Those of a key end with `edit`.
fn of_key(parts: &[&str]) -> (&'static str, String) {
    let folder = |parts: &[&str]| ("folder", parts.iter().map(|part| format!("{part}/")).collect());
    match parts {
        [key @ .., "edit"] if !key.is_empty() => ("key", key.join("/")),
        [parts @ .., "" | "create"] | parts => folder(parts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_of_consul_leads_to_its_view() {
        let cases = [
            ("dc1/overview/server-status", "dc=dc1"),
            ("dc1/services", "dc=dc1&view=services"),
            ("dc1/services/", "dc=dc1&view=services"),
            ("south/services/web", "dc=south&service=web"),
            ("_default/~default/dc1/services/web/topology", "dc=dc1&service=web"),
            ("dc1/services/web/instances/oak/web-1/health-checks", "dc=dc1&service=web&search=web-1"),
            ("dc1/routing-config/web", "dc=dc1&service=web"),
            ("dc1/nodes", "dc=dc1&view=nodes"),
            ("dc1/nodes/oak.lan/health-checks", "dc=dc1&node=oak.lan"),
            ("dc1/kv", "dc=dc1&folder="),
            ("dc1/kv/app/", "dc=dc1&folder=app%2F"),
            ("dc1/kv/app/edit/", "dc=dc1&folder=app%2Fedit%2F"),
            ("dc1/kv/app/create", "dc=dc1&folder=app%2F"),
            ("dc1/kv/app/a%20b%26c%0D%0A.conf/edit", "dc=dc1&key=app%2Fa+b%26c%0D%0A.conf"),
            ("dc1/intentions/default:default:web:default:default:db", "dc=dc1&view=intentions"),
            ("dc1/acls", "dc=dc1&view=access"),
            ("dc1/acls/auth-methods", "dc=dc1&view=access"),
            ("dc1/acls/roles/create", "dc=dc1&view=access&list=roles"),
            ("dc1/acls/policies/4ad1", "dc=dc1&view=access&list=policies&search=4ad1"),
        ];
        for (path, expected) in cases {
            assert_eq!(query_of(path).as_deref(), Some(expected), "{path}");
        }
        for path in ["settings", "dc1/peers", "vendor/missing.js", "/services", "a.b/services", "dc1/kv/%zz"]
        {
            assert_eq!(query_of(path), None, "{path}");
        }
    }
}
