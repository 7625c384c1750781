//! The flags of the proxy, which name its registration or contain its settings.

use clap::Args;

use super::{
    registration::{Lookup, Registration},
    settings::{Inbound, Listener, Outbound, Settings},
    socket::Address,
};

#[derive(Args, Default)]
pub struct Proxy {
    /// ID of the service whose sidecar this is (default $CONNECT_SIDECAR_FOR)
    #[arg(long, value_name = "ID")]
    sidecar_for: Option<String>,
    /// ID of the proxy's own registration on the agent (default $CONNECT_PROXY_ID)
    #[arg(long, value_name = "ID")]
    proxy_id: Option<String>,
    /// name of the service whose identity the proxy has, if it has no registration
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// with -service: a service and the local port at which it is offered, as NAME:PORT or NAME:HOST:PORT; NAME.query
    /// is a prepared query; repeatable
    #[arg(long, value_name = "NAME:PORT")]
    upstream: Vec<String>,
    /// with -service: address at which connections from the mesh are accepted
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// with -listen: address of the service itself
    #[arg(long, value_name = "HOST:PORT")]
    service_addr: Option<String>,
    /// with -listen: register the proxy as NAME-proxy while it runs
    #[arg(long)]
    register: bool,
    /// with -register: ending of the ID, for several proxies of a service on one agent
    #[arg(long, value_name = "TEXT")]
    register_id: Option<String>,
    /// level of the log: trace, debug, info, warn or error
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    pub(super) log_level: String,
    /// write the log as JSON
    #[arg(long)]
    pub(super) log_json: bool,
}

/// The origin of the settings.
pub enum Source {
    Agent(Lookup),
    /// The settings, and the registration that the proxy writes itself.
    Flags(Settings, Option<Registration>),
}

impl Proxy {
    /// Checks the flags together.
    ///
    /// # Errors
    /// Returns which flag is missing, invalid or not possible with the others.
    pub(super) fn source(&self) -> Result<Source, String> {
        let lookup = match (given(&self.service), given(&self.proxy_id), given(&self.sidecar_for)) {
            (Some(service), None, None) => return self.settings(service),
            (None, Some(id), None) => Some(Lookup::Proxy(id.into())),
            (None, None, Some(id)) => Some(Lookup::SidecarFor(id.into())),
            (None, None, None) => Lookup::from_variables(),
            _ => return Err("Only one of -sidecar-for, -proxy-id and -service is possible".into()),
        };
        let lookup = lookup.ok_or("One of -sidecar-for, -proxy-id and -service is required")?;
        let texts = [&self.listen, &self.service_addr, &self.register_id];
        if self.register || !self.upstream.is_empty() || texts.into_iter().any(|text| given(text).is_some()) {
            let text = "-upstream, -listen, -service-addr and -register need -service; a registered proxy has its settings in its registration";
            return Err(text.into());
        }
        Ok(Source::Agent(lookup))
    }

    fn settings(&self, service: &str) -> Result<Source, String> {
        let upstreams = self.upstream.iter().map(|text| upstream(text).map(Listener::Outbound));
        let mut listeners = upstreams.collect::<Result<Vec<_>, _>>()?;
        let mut registration = None;
        match (given(&self.listen), given(&self.service_addr)) {
            (Some(listen), Some(target)) => {
                let ((host, port), target) = (address("-listen", listen)?, address("-service-addr", target)?);
                let own = || Registration::new(service, given(&self.register_id), &host, port);
                registration = self.register.then(own);
                let target = Address::local(&target.0, target.1);
                listeners.push(Listener::Inbound(Inbound::new(Address::Tcp(host, port), Some(target))));
            }
            (None, None) if self.register => return Err("-register needs -listen and -service-addr".into()),
            (None, None) if listeners.is_empty() => {
                return Err("-service needs -upstream, or -listen with -service-addr".into());
            }
            (None, None) => {}
            _ => return Err("-listen and -service-addr are possible only together".into()),
        }
        Ok(Source::Flags(Settings { service: service.into(), listeners }, registration))
    }
}

fn given(flag: &Option<String>) -> Option<&str> {
    flag.as_deref().filter(|text| !text.is_empty())
}

fn address(flag: &str, text: &str) -> Result<(String, u16), String> {
    split(text).ok_or_else(|| format!("{flag}: found {text:?}; expected HOST:PORT or :PORT"))
}

/// Splits `HOST:PORT`. The host may be empty, or an IPv6 address in brackets.
fn split(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']).into(), port.parse().ok().filter(|port| *port > 0)?))
}

fn upstream(text: &str) -> Result<Outbound, String> {
    let parsed = text.split_once(':').and_then(|(name, rest)| {
        let (host, port) = split(rest).or_else(|| split(&format!(":{rest}")))?;
        let query = name.strip_suffix(".query");
        let name = query.or_else(|| name.strip_suffix(".service")).unwrap_or(name);
        let outbound =
            Outbound { is_query: query.is_some(), ..Outbound::new(name, Address::local(&host, port)) };
        (!name.is_empty()).then_some(outbound)
    });
    parsed.ok_or_else(|| format!("-upstream: found {text:?}; expected NAME:PORT or NAME:HOST:PORT"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstream_has_a_name_and_a_local_address() {
        let parse = |text| upstream(text).map(|it| format!("{} {} {}", it.name, it.is_query, it.listen)).ok();
        assert_eq!(parse("db:9191").unwrap(), "db false 127.0.0.1:9191");
        assert_eq!(parse("db.service:localhost:1").unwrap(), "db false localhost:1");
        assert_eq!(parse("near.db.query:[::1]:1").unwrap(), "near.db true [::1]:1");
        for text in ["db", ":1", "db:", "db:0", "db:65536", "db:a:b", ".query:1"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
