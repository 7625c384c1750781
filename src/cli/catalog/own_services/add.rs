//! `lictor services add`: writes the file of a service, and waits until its name answers with this host.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use clap::Args;

use super::{
    Host,
    check_address::Port,
    explain,
    file::{MARK, ServiceFile},
    is_in_dns, other_definition, parse_name, read_definitions,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{print, print_error},
};
use lictor_client::routes::{DefinedInstance, Definitions};
use lictor_config::quote;
use lictor_io::pace::{MODERATE, wait_until};
use lictor_local::InstanceState;

#[derive(Args)]
pub struct Add {
    /// name of the service, which then answers as NAME.service.consul
    #[arg(value_parser = parse_name)]
    name: String,
    /// port on which its program listens
    #[arg(value_parser = parse_port)]
    port: u16,
    /// check the program with a request for this path, such as /health (default: a TCP connection)
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    http: Option<String>,
    /// tag of the service; repeatable
    #[arg(long)]
    tag: Vec<String>,
}

/// Time for which `lictor services add` waits for the name. The file stays after that, and the command fails.
const ANSWER_WAIT: Duration = Duration::from_secs(15);
const MARIADB_PORT: u16 = 3306;

pub async fn add(client: Client, service: Add) -> Outcome {
    // Refuse what would replace another definition, or could not work.
    let host = Host::read(&client).await?;
    let file = ServiceFile::find(&host.definitions, &service.name)?;
    let refuse = |reason: String| Failure::new(format!("Error: {reason}. Nothing was written."));
    if file.own_path().is_none() {
        let path = file.path.display();
        return Err(refuse(format!(
            "{path} is not from this command; edit or delete it, and run `lictor reload`"
        )));
    }
    if let Some(other) = service.find_conflict(&host.definitions, &file) {
        return Err(refuse(other));
    }
    let published = SocketAddr::new(host.address, service.port);
    let port = Port::read(published).context("Error finding the listeners of this host")?;
    let listener = port.check_address().map_err(|error| refuse(error.to_string()))?;

    // Load the file. The reload can also bring a definition that was not loaded before.
    let checked = SocketAddr::new(listener.unwrap_or(Ipv4Addr::LOCALHOST.into()), service.port);
    file.replace(&client, Some(service.render(checked).as_bytes())).await?;
    let loaded = read_definitions(&client).await?;
    if let Some(other) = service.find_conflict(&loaded, &file) {
        return Err(file.restore(&client, &other).await);
    }
    if service.instance_in(&loaded).is_none() {
        let reason = "the agent does not see the file, or the token may not read this service; if the agent runs in a container, run this command there";
        return Err(file.restore(&client, reason).await);
    }
    print(format_args!("Wrote {}.", file.path.display()))?;

    if let Some(former) = service.instance_in(&host.definitions)
        && (former.port != service.port || former.tags != service.tag)
    {
        print_error(format_args!(
            "The former definition had the port {} and the tags {:?}.",
            former.port, former.tags
        ));
    }
    if service.port == MARIADB_PORT && !checked.ip().is_loopback() {
        print_error(
            "Warning: MariaDB blocks this host after 100 checks; let it listen on 127.0.0.1, too, and repeat this command.",
        );
    }

    // Judge by what DNS answers.
    let name = &service.name;
    match wait_until(ANSWER_WAIT, MODERATE, async || service.find_answer(&client, &host).await).await {
        Ok(()) => print(format_args!("{} answers with {published}.", host.dns_name(name))),
        Err(cause) => {
            let hint = match service.instance_in(&loaded).map(|instance| instance.health) {
                Some(InstanceState::Maintenance) => {
                    "`lictor maint` shows whether the node or the service is in maintenance mode, and -disable ends that. "
                }
                _ if listener.is_none() => {
                    "No program was listening on this port. Start it, and repeat this command. "
                }
                _ => "",
            };
            Err(Failure::new(format!(
                "The name does not answer with {published}: {cause}\n{hint}The file stays, so the name answers once that is repaired. Repeating this command changes the check, and `lictor services remove {name}` deletes it."
            )))
        }
    }
}

impl Add {
    fn instance_in<'a>(&self, definitions: &'a Definitions) -> Option<&'a DefinedInstance> {
        definitions.instances.iter().find(|instance| instance.id.eq_ignore_ascii_case(&self.name))
    }

    /// Describes another definition that has this ID, or that publishes the same program under another ID.
    fn find_conflict(&self, definitions: &Definitions, file: &ServiceFile) -> Option<String> {
        let is_same = |instance: &&DefinedInstance| {
            instance.id.eq_ignore_ascii_case(&self.name)
                || instance.service.eq_ignore_ascii_case(&self.name) && instance.port == self.port
        };
        definitions
            .instances
            .iter()
            .filter(is_same)
            .find_map(|instance| other_definition(instance, file.own_path()))
    }

    fn render(&self, checked: SocketAddr) -> String {
        let tags = match Vec::from_iter(self.tag.iter().map(|tag| quote(tag))).join(", ") {
            list if list.is_empty() => list,
            list => format!("  tags = [{list}]\n"),
        };
        let target = match &self.http {
            Some(path) => format!("http     = {}", quote(&format!("http://{checked}{path}"))),
            None => format!("tcp      = \"{checked}\""),
        };
        let name = quote(&self.name);
        let port = self.port;
        format!(
            "{MARK}\nservice {{\n  name = {name}\n  port = {port}\n{tags}\n  check {{\n    {target}\n    interval = \"10s\"\n  }}\n}}\n"
        )
    }

    /// Succeeds if the name has the new instance. The error is the cause.
    async fn find_answer(&self, client: &Client, host: &Host) -> Result<(), String> {
        // A changed check keeps its former status until it has run.
        let definitions = read_definitions(client).await.map_err(|failure| failure.text)?;
        let state = self.instance_in(&definitions).ok_or("the agent no longer has the service")?.health;
        if state == InstanceState::Pending {
            return Err("its check has not finished, because the program does not respond".into());
        }

        let explanation =
            explain(client, &host.dns_name(&self.name)).await.map_err(|error| error.to_string())?;
        let own = explanation.instances.iter().find(|instance| host.has(instance, &self.name));
        let is_current = match own {
            Some(instance) => instance.port == self.port && instance.tags == self.tag,
            // The explanation of a large service omits only instances that are in DNS.
            None => explanation.instances.len() < explanation.instances_total,
        };
        let cause = match own.filter(|instance| !is_in_dns(instance)) {
            Some(instance) => instance.reason.as_str(),
            None if is_current && state <= InstanceState::Warning => return Ok(()),
            None => "the servers do not have its current state; `lictor status` shows whether they respond",
        };
        Err(explanation.notes.iter().fold(cause.into(), |text, note| format!("{text}\nNote: {note}.")))
    }
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    text.parse()
        .ok()
        .filter(|port| *port > 0)
        .ok_or("expected a port from 1 to 65535, after the name of the service")
}

fn parse_path(text: &str) -> Result<String, &'static str> {
    if !text.starts_with('/') || text.contains(char::is_whitespace) {
        return Err("expected a path without spaces, such as /health; a check of another URL needs a file");
    }
    Ok(text.into())
}
