//! `lictor services`: registers and deregisters services, from flags or from configuration files. Files are
//! validated by the same rules as those of the agent.

use clap::Args;
use serde_json::{Map, Value, json};

use super::external::{self, CheckFlags, HostFlags};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{Pair, is_set, parse_pair},
    output::{print, print_error},
};
use lictor_check::{CheckSpec, ServiceDefinition};
use lictor_client::{ClientError, Request};
use lictor_config::{Flags, load_services};

#[derive(Args)]
pub struct Deregister {
    /// ID of the service; with -external and without this, the host is removed with all its instances
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    host: HostFlags,
    /// configuration with the services
    #[arg(value_name = "FILE or DIRECTORY")]
    paths: Vec<String>,
}

#[derive(Args)]
pub struct Register {
    /// name of the service
    #[arg(long)]
    name: Option<String>,
    /// ID of the instance (default: the name)
    #[arg(long)]
    id: Option<String>,
    /// address of the service (default: the address of the node)
    #[arg(long)]
    address: Option<String>,
    /// port of the service
    #[arg(long)]
    port: Option<u64>,
    /// path of a Unix socket, instead of address and port
    #[arg(long, value_name = "PATH")]
    socket: Option<String>,
    /// tag of the service; repeatable
    #[arg(long)]
    tag: Vec<String>,
    /// metadata of the service; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<Pair>,
    /// address for a purpose, such as wan; repeatable
    #[arg(long, value_name = "KEY=HOST:PORT", value_parser = parse_pair)]
    tagged_address: Vec<Pair>,
    /// kind of the service, such as connect-proxy
    #[arg(long)]
    kind: Option<String>,
    /// register the instance on a host without an agent, which the servers check
    #[arg(long)]
    external: bool,
    /// with -external: name of the node (default: external-ADDRESS)
    #[arg(long)]
    node: Option<String>,
    /// with -external: its datacenter (default: that of the agent)
    #[arg(long, value_name = "NAME", requires = "external")]
    datacenter: Option<String>,
    #[command(flatten)]
    check: CheckFlags,
    /// configuration with the services
    #[arg(value_name = "FILE or DIRECTORY")]
    paths: Vec<String>,
}

pub async fn register(client: Client, mut arguments: Register) -> Outcome {
    let name = arguments.name.clone().unwrap_or_default();
    let (node, check) = (arguments.node.take(), std::mem::take(&mut arguments.check));
    if arguments.external {
        if name.is_empty() || !arguments.paths.is_empty() {
            return Err(Failure::new("-external requires -name, and reads no files."));
        }
        let client = external::client_for(client, arguments.datacenter.take());
        return external::register(&client, node, from_flags(arguments)?, check).await;
    }
    if node.is_some() {
        return Err(Failure::new("-node requires -external."));
    }
    let check = check.definition()?;
    if check.is_some() && name.is_empty() {
        return Err(Failure::new("The flags of a check require -name; a file has its own checks."));
    }
    let use_flags = !name.is_empty() || arguments.id.as_ref().is_some_and(is_set);
    if use_flags && !arguments.paths.is_empty() {
        return Err(Failure::new("Service registration requires arguments or -id, not both."));
    }
    if name.is_empty() && arguments.paths.is_empty() {
        return Err(Failure::new("Service registration requires at least one argument or flags."));
    }
    let services: Vec<(String, Value)> = if use_flags {
        let mut service = from_flags(arguments)?;
        if let Some(check) = check {
            service["Check"] = check;
        }
        vec![(name, service)]
    } else {
        let services = read(arguments.paths)?.into_iter();
        services.map(|service| (service.service.name.to_string(), to_api_service(&service))).collect()
    };
    for (name, service) in services {
        let request = Request::put("/v1/agent/service/register").body(service.to_string());
        let advice =
            "`sudo lictor services add NAME PORT` registers a program of this host without another token.";
        send(&client, request, &format!("Error registering service {name:?}"), advice).await?;
        print(format_args!("Registered service: {name}"))?;
    }
    Ok(())
}

pub async fn deregister(client: Client, arguments: Deregister) -> Outcome {
    let Deregister { id, host, paths } = arguments;
    if host.is_external()? {
        if !paths.is_empty() {
            return Err(Failure::new("-external reads no files."));
        }
        return external::deregister(client, host, id).await;
    }
    let id = id.unwrap_or_default();
    if id.is_empty() && paths.is_empty() {
        return Err(Failure::new("Service deregistration requires at least one argument or -id."));
    }
    if !id.is_empty() && !paths.is_empty() {
        return Err(Failure::new("Service deregistration requires arguments or -id, not both."));
    }
    let services = if id.is_empty() {
        let ids =
            |service: &ServiceDefinition| (service.service.id.to_string(), service.service.name.to_string());
        read(paths)?.iter().map(ids).collect()
    } else {
        vec![(id.clone(), id)]
    };
    for (id, name) in services {
        let request = Request::put(format!("/v1/agent/service/deregister/{id}"));
        let advice =
            "`sudo lictor services remove NAME` needs no other token, if `services add` has registered it.";
        send(&client, request, &format!("Error deregistering service {name:?}"), advice).await?;
        print(format_args!("Deregistered service: {id}"))?;
    }
    Ok(())
}

/// Sends a change. The error has the advice if the token of the host lacks the right for it.
async fn send(client: &Client, request: Request, context: &str, advice: &str) -> Outcome {
    match client.ok(request).await {
        Err(error @ ClientError::Status(403, _)) if client.has_host_token() => {
            Err(Failure::new(format!("{context}: {error}\n{advice}")))
        }
        result => result.map(drop).context(context),
    }
}

/// Reads the services in files and directories.
fn read(paths: Vec<String>) -> Result<Vec<ServiceDefinition>, Failure> {
    let (services, warnings) = load_services(&Flags { paths, ..Flags::default() }).context("Error")?;
    warnings.iter().for_each(print_error);
    Ok(services)
}

fn from_flags(arguments: Register) -> Result<Value, Failure> {
    let mut tagged = Map::new();
    for (key, address) in arguments.tagged_address {
        let invalid =
            || Failure::new(format!("-tagged-address: {key}: found {address:?}; expected HOST:PORT"));
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        let port: u16 = port.parse().map_err(|_| invalid())?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        tagged.insert(key, json!({ "Address": host, "Port": port }));
    }
    let meta = arguments.meta.into_iter().map(|(key, value)| (key, value.into()));
    Ok(json!({
        "ID": arguments.id.unwrap_or_default(),
        "Name": arguments.name.unwrap_or_default(),
        "Kind": arguments.kind.unwrap_or_default(),
        "Tags": arguments.tag,
        "Address": arguments.address.unwrap_or_default(),
        "Port": arguments.port.unwrap_or(0),
        "SocketPath": arguments.socket.unwrap_or_default(),
        "TaggedAddresses": tagged,
        "Meta": meta.collect::<Map<String, Value>>(),
    }))
}

/// Returns the registration of a service from a file as the agent's API expects it.
fn to_api_service(definition: &ServiceDefinition) -> Value {
    let service = &definition.service;
    let tagged = service.tagged_addresses.iter().flat_map(|tagged| tagged.iter());
    let tagged: Map<String, Value> = tagged
        .map(|(key, at)| (key.to_string(), json!({ "Address": &*at.address, "Port": at.port })))
        .collect();
    let meta = service.meta.iter().flat_map(|meta| meta.iter());
    let meta: Map<String, Value> = meta.map(|(key, value)| (key.to_string(), (&**value).into())).collect();
    let mut sidecar = definition.sidecar.as_deref().map(to_api_service);
    // The agent chooses the ID of a sidecar.
    sidecar.iter_mut().for_each(|sidecar| sidecar["ID"] = Value::Null);
    let mut body = json!({
        "ID": &*service.id,
        "Name": &*service.name,
        "Kind": &*service.kind,
        "Tags": service.tags.iter().map(|tag| &**tag).collect::<Vec<_>>(),
        "Address": &*service.address,
        "Port": service.port,
        "SocketPath": &*service.socket_path,
        "TaggedAddresses": tagged,
        "Meta": meta,
        "Weights": { "Passing": service.weights.passing, "Warning": service.weights.warning },
        "EnableTagOverride": service.enable_tag_override,
        "Locality": service.locality.as_ref().map(|it| json!({ "Region": &*it.region, "Zone": &*it.zone })),
        "Proxy": service.proxy.as_ref().and_then(|proxy| serde_json::from_str::<Value>(&proxy.json).ok()),
        "Connect": { "Native": service.connect_native, "SidecarService": sidecar },
        "Token": &*definition.token.0,
        "Checks": definition.checks.iter().map(|check| to_api_check(&check.written)).collect::<Vec<_>>(),
    });
    // Consul rejects this key.
    if !service.ports.is_empty() {
        let ports = service.ports.iter();
        body["Ports"] =
            ports.map(|it| json!({ "Name": &*it.name, "Port": it.port, "Default": it.default })).collect();
    }
    body
}

/// Converts a check from a file to the format of the API. Some keys have other names there, headers are a
/// map, and durations are strings.
fn to_api_check(check: &CheckSpec) -> Value {
    let written = serde_json::to_value(check).unwrap_or_default();
    let keys = written.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let keys = keys.map(|(key, value)| match key.as_str() {
        "id" => ("CheckID".into(), value.clone()),
        "header" => {
            let pairs = check.header.iter().flatten();
            let map = pairs.map(|(name, values)| (name.clone(), values.clone().into()));
            ("Header".into(), Value::Object(map.collect()))
        }
        key => (key.replace('_', ""), value.get("text").unwrap_or(value).clone()),
    });
    // The API does not accept these keys for the checks of a service.
    Value::Object(keys.filter(|(key, _)| !matches!(key.as_str(), "serviceid" | "token")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::syntax::DurationText;

    #[test]
    fn check_from_a_file_is_converted_for_the_api() {
        let span = |text: &str| Some(DurationText { nanos: 1, text: text.into() });
        let check = CheckSpec {
            id: Some("up".into()),
            service_id: Some("web".into()),
            args: Some(vec!["/bin/true".into()]),
            header: Some(vec![("X".into(), vec!["a".into(), "b".into()])]),
            interval: span("10s"),
            deregister_critical_service_after: span("1h"),
            tls_skip_verify: Some(true),
            failures_before_critical: Some(2),
            ..CheckSpec::default()
        };
        let expected = json!({
            "CheckID": "up",
            "args": ["/bin/true"],
            "Header": { "X": ["a", "b"] },
            "interval": "10s",
            "deregistercriticalserviceafter": "1h",
            "tlsskipverify": true,
            "failuresbeforecritical": 2,
        });
        assert_eq!(to_api_check(&check), expected);
    }
}
