//! The client of a command. It chooses the agent and the token, and tells the user what the responses hide.

mod command;
mod flags;
mod hint;
mod own_agent;
mod settings;
mod tls;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::header::HeaderValue;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::{
    flags::{AgentFlags, ServerFlags},
    hint::{Hint, TokenOrigin},
    own_agent::OwnAgent,
    settings::{boolean, token},
};
use super::{
    flags::is_set,
    host_setup::init::layout::{ADMIN_TOKEN, HOST_TOKEN, Layout},
    output::print_error,
};
use lictor_client::{ClientError, HttpClient, Request, Response, Stream, TlsClient, header_value};
use lictor_io::{host, net::tls::IdentityFiles};

pub use command::{WithAgent, WithServers, block_on};
pub use tls::TlsFlags;

pub struct Client {
    http: HttpClient,
    token: Option<HeaderValue>,
    /// The administrator's token on this host, unless the user has chosen a token.
    administrator: Option<HeaderValue>,
    /// Whether `token` is that of this host, because the user has chosen none.
    has_host_token: bool,
    /// Replaces that token in a command that runs for long.
    renewed_token: RefCell<Option<HeaderValue>>,
    /// Whether `token` is `admin.token`, because the user has chosen none. Responses about tokens then lack its secret.
    has_admin_token: bool,
    /// Whether to omit the warning about hidden results.
    omits_hidden_warning: Cell<bool>,
    /// What access control has left out of the last response.
    visibility: Cell<Visibility>,
    /// What the agent of this host waits for, if it has said so.
    standby: Option<String>,
    hint: Rc<Hint>,
}

/// What access control has left out of a response.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Visibility {
    #[default]
    Complete,
    Filtered,
    /// The request had no token, so the agent does not say what it hides.
    Anonymous,
}

/// Access token for another agent, or the file with it.
pub struct TokenSource {
    pub token: Option<String>,
    pub token_file: Option<String>,
}

/// Returns the value of an environment variable that is not empty.
pub fn variable(name: &str) -> Option<String> {
    host::variable(name).filter(is_set)
}

/// The end of a refusal of a token that the user has not chosen.
pub const HOST_TOKEN_ADVICE: &str = "; this is the token of the host, so pass another with -token-file, such as keys/admin.token on the host that has created the datacenter";

impl Client {
    /// Returns a client for the agent that the flags or environment variables select.
    fn new(agent: AgentFlags, servers: ServerFlags) -> Result<Client, String> {
        let own = Layout::find();
        let variable = |name: &str| match (name, &own) {
            ("CONSUL_HTTP_ADDR", Some((_, host))) => {
                variable(name).or_else(|| Some(host.http_addr.clone()).filter(is_set))
            }
            _ => variable(name),
        };
        let mut client = Client::with_variables(agent, servers, variable)?;
        let hidden = Layout::find_hidden();
        let own_agent = match &own {
            Some((layout, host)) => Some(OwnAgent::new(layout, &host.http_addr)),
            None => hidden.as_ref().map(|layout| OwnAgent::new(layout, "")),
        };
        if let Some(own_agent) = own_agent {
            client.http.listener_check = Some(Box::new(own_agent));
        }
        // The tokens of this host go only to its own agent.
        let own = own.filter(|(_, host)| client.address().strip_prefix("http://") == Some(&host.http_addr));
        client.standby = own.as_ref().and_then(|(layout, _)| layout.standby());
        if let Some((layout, _)) = own.filter(|_| client.token.is_none()) {
            let read = |name| token_header(&layout.token(name)?);
            (client.token, client.administrator) = (read(HOST_TOKEN), read(ADMIN_TOKEN));
            client.has_host_token = client.token.is_some();
            client.http.advice =
                "start it with `sudo systemctl start lictor`, or with `lictor agent -config-dir=…`".into();
        }
        if let Some(standby) = &client.standby {
            client.http.advice.clone_from(standby);
        }
        let origin = match &client.token {
            Some(_) if client.has_host_token => TokenOrigin::Host,
            Some(_) => TokenOrigin::User(client.token()),
            None if hidden.is_some() => TokenOrigin::Hidden,
            None => TokenOrigin::None,
        };
        client.hint = Rc::new(Hint::new(&origin));
        Ok(client)
    }

    /// Uses the administrator's token instead of that of the host, if this host has it.
    pub fn for_administrator(mut self) -> Client {
        if let Some(token) = self.administrator.take() {
            (self.token, self.has_host_token, self.has_admin_token) = (Some(token), false, true);
            self.hint.use_administrator();
        }
        self
    }

    /// Returns whether this client uses `admin.token` of its host, because the user has chosen no token.
    pub fn has_admin_token(&self) -> bool {
        self.has_admin_token
    }

    /// Returns whether this client uses the token of its host, because the user has chosen none.
    pub fn has_host_token(&self) -> bool {
        self.has_host_token
    }

    /// Sends all requests to this datacenter, unless one is chosen already.
    pub fn prefer_datacenter(&mut self, name: Option<String>) {
        if self.datacenter().is_empty() {
            self.http.common_parameters.extend(name.filter(is_set).map(|name| ("dc", name)));
        }
    }

    /// Returns the chosen datacenter. Empty for that of the agent.
    pub fn datacenter(&self) -> &str {
        self.http.common_parameters.iter().find(|(key, _)| *key == "dc").map_or("", |(_, name)| name)
    }

    /// Reads the token of the host again, if this client uses it. A rotation may have replaced it.
    pub fn renew_host_token(&self) {
        if self.has_host_token {
            self.use_token(
                &Layout::find().and_then(|(layout, _)| layout.token(HOST_TOKEN)).unwrap_or_default(),
            );
        }
    }

    /// Sends this token instead of the one with which the client was created, unless it is empty.
    pub fn use_token(&self, token: &str) {
        self.renewed_token.replace(token.parse().ok().filter(|_| !token.is_empty()));
    }

    /// Returns what access control has left out of the last response.
    pub fn visibility(&self) -> Visibility {
        self.visibility.get()
    }

    /// Sends another token from now on, and returns the former one.
    pub fn replace_token(&mut self, token: &str) -> String {
        let former = self.token().to_string();
        self.token = token_header(token).filter(|it| !it.is_empty());
        former
    }

    /// Returns a client for another agent than that of the command. Environment variables are not used.
    ///
    /// # Errors
    /// Returns which flag or file is wrong.
    pub fn other(address: String, token: TokenSource, tls: TlsFlags) -> Result<Client, String> {
        let TokenSource { token, token_file } = token;
        let agent = AgentFlags { http_addr: Some(address), token, token_file, tls };
        let mut client = Client::with_variables(agent, ServerFlags::default(), |_| None)?;
        client.http.advice = "check its address and whether it is running".into();
        Ok(client)
    }

    fn with_variables(
        agent: AgentFlags,
        servers: ServerFlags,
        variable: impl Fn(&str) -> Option<String> + Copy,
    ) -> Result<Client, String> {
        let address = agent.http_addr.filter(is_set).or_else(|| variable("CONSUL_HTTP_ADDR"));
        let mut address = address.unwrap_or_else(|| "127.0.0.1:8500".into());
        let without_scheme = address.strip_prefix("http://").unwrap_or(&address);
        if !without_scheme.contains("://") && boolean("CONSUL_HTTP_SSL", variable) == Some(true) {
            address = format!("https://{without_scheme}");
        }
        let mut http = HttpClient::new(&address, |host| agent.tls.read(host, variable))?;
        let token = token(agent.token_file.filter(is_set), agent.token.filter(is_set), variable)?;
        let parameters = [
            ("dc", servers.datacenter.filter(is_set)),
            ("ns", servers.namespace.filter(is_set).or_else(|| variable("CONSUL_NAMESPACE"))),
            ("partition", servers.partition.filter(is_set).or_else(|| variable("CONSUL_PARTITION"))),
        ];
        http.common_parameters
            .extend(parameters.into_iter().filter_map(|(name, value)| Some((name, value?))));
        http.read_parameters.extend(servers.stale.then(|| ("stale", String::new())));
        let basic =
            variable("CONSUL_HTTP_AUTH").map(|auth| format!("Basic {}", BASE64_STANDARD.encode(auth)));
        http.authorization = basic.map(|value| header_value("CONSUL_HTTP_AUTH", &value)).transpose()?;
        http.advice = "start one with `lictor agent -dev` or `sudo lictor init`, or set the address of another with -http-addr".into();
        Client::with_token(http, token.as_deref())
    }

    fn with_token(http: HttpClient, token: Option<&str>) -> Result<Client, String> {
        Ok(Client {
            http,
            token: token.map(|token| header_value("the token", token)).transpose()?,
            administrator: None,
            has_host_token: false,
            has_admin_token: false,
            renewed_token: RefCell::default(),
            visibility: Cell::default(),
            omits_hidden_warning: Cell::new(false),
            standby: None,
            hint: Rc::default(),
        })
    }

    /// Returns a client with which an agent uses its own API. Environment variables are ignored. `identity` is the
    /// certificate of the agent, for an address with TLS.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn of_own_agent(
        address: &str,
        identity: Option<&IdentityFiles>,
        datacenter: Option<String>,
        token: Option<&str>,
    ) -> Result<Client, String> {
        let mut http = HttpClient::new(address, |host| TlsClient::of_own_agent(identity, host))?;
        http.common_parameters.extend(datacenter.map(|name| ("dc", name)));
        http.advice = "check its listeners".into();
        let client = Client::with_token(http, token)?;
        // The warning would be on the standard error of the agent.
        client.omit_hidden_warning();
        Ok(client)
    }

    /// Returns a client for the agent of a host from `lictor init`, with the token of that host.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn of_host(layout: &Layout, address: &str) -> Result<Client, String> {
        let mut client = Client::of_own_agent(address, None, None, layout.token(HOST_TOKEN).as_deref())?;
        client.http.listener_check = Some(Box::new(OwnAgent::new(layout, address)));
        Ok(client)
    }

    /// Prints no warning about hidden results from now on.
    pub fn omit_hidden_warning(&self) {
        self.omits_hidden_warning.set(true);
    }

    /// Explains the choice of the token after the command, because the token may read nothing.
    pub fn show_token_hint(&self) {
        self.hint.request();
    }

    /// Returns what the agent of this host waits for. This counts only if it does not respond.
    pub fn standby(&self) -> Option<&str> {
        self.standby.as_deref()
    }

    /// Returns the URL of the agent, for messages.
    pub fn address(&self) -> &str {
        self.http.address()
    }

    /// Returns the host of the agent. `None` for a Unix socket.
    pub fn host(&self) -> Option<&str> {
        self.http.host()
    }

    /// Returns the access token, which may be empty.
    pub fn token(&self) -> &str {
        self.token.as_ref().and_then(|token| str::from_utf8(token.as_bytes()).ok()).unwrap_or_default()
    }

    /// Sends a request and returns the response, whatever its status code is.
    pub async fn send(&self, request: Request) -> Result<Response, ClientError> {
        let mut response = self.http.send(&request, self.token_for(&request)).await?;
        if response.is_filtered && !self.omits_hidden_warning.replace(true) {
            print_error("Some results are hidden, because the access token does not permit reading them.");
        }
        // With the token of the host, the agent says whether it hides results.
        let may_hide = self.token.is_none() && response.denies_by_default;
        self.visibility.set(match response.is_filtered {
            true => Visibility::Filtered,
            false if may_hide && self.renewed_token.borrow().is_none() => Visibility::Anonymous,
            false => Visibility::Complete,
        });
        if self.has_admin_token && request.path.starts_with("/v1/acl/token") {
            let secret = format!(r#""SecretID":"{}""#, self.token());
            response.body = response.text().replace(&secret, r#""SecretID":"<hidden>""#).into();
        }
        if !request.expects_refusal {
            self.hint.observe(response.code, &response.body, may_hide || response.is_filtered);
        }
        Ok(response)
    }

    fn token_for(&self, request: &Request) -> Option<HeaderValue> {
        match &self.administrator {
            Some(token) if request.is_for_administrator => Some(token.clone()),
            _ => self.renewed_token.borrow().clone().or_else(|| self.token.clone()),
        }
    }

    /// Sends a request and returns the response. Other status codes than 200 are errors.
    pub async fn ok(&self, request: Request) -> Result<Response, ClientError> {
        let expects_refusal = request.expects_refusal;
        let response = self.send(request).await?;
        response.warning.iter().for_each(|warning| print_error(format_args!("Warning: {warning}")));
        match response.code {
            200 => Ok(response),
            code if expects_refusal => Err(ClientError::Status(code, response.text())),
            code => Err(self.refusal(code, response.text())),
        }
    }

    /// Sends a request and returns the response, or `None` if the object does not exist.
    pub async fn find(&self, request: Request) -> Result<Option<Response>, ClientError> {
        match self.ok(request).await {
            Err(ClientError::Status(404, body)) if body.is_empty() => Ok(None),
            other => other.map(Some),
        }
    }

    /// Returns the settings and statistics of the agent.
    pub async fn agent_info(&self) -> Result<Value, ClientError> {
        self.read(Request::get("/v1/agent/self")).await
    }

    /// Returns the name of the primary datacenter. It is empty if the requests go there anyway.
    pub(crate) async fn primary_datacenter(&self) -> Result<String, ClientError> {
        #[derive(serde::Deserialize)]
        struct Replication {
            #[serde(default, rename = "SourceDatacenter")]
            source: String,
        }
        Ok(self.read::<Replication>(Request::get("/v1/acl/replication")).await?.source)
    }

    /// Returns the name of the primary datacenter. `None` if the requests go there anyway, or if it is unknown.
    pub async fn find_primary(&self) -> Option<String> {
        let name = match self.primary_datacenter().await {
            Ok(name) => name,
            // Without access control, the role cannot move, so the setting of the agent is current.
            Err(_) => self.agent_info().await.ok()?["Config"]["PrimaryDatacenter"].as_str()?.into(),
        };
        Some(name).filter(|name| !name.is_empty())
    }

    pub async fn read<T: DeserializeOwned>(&self, request: Request) -> Result<T, ClientError> {
        self.ok(request).await?.read()
    }

    /// Sends a request and returns the body as a stream, which has its own connection.
    pub async fn stream(&self, request: Request) -> Result<Stream, ClientError> {
        match self.http.stream(&request, self.token_for(&request)).await {
            Err(ClientError::Status(code, text)) => {
                self.hint.observe(code, text.as_bytes(), false);
                Err(self.refusal(code, text))
            }
            result => result,
        }
    }

    /// Returns the error for an unexpected status code. It says if the refused token was not chosen by the user.
    pub fn refusal(&self, code: u16, mut text: String) -> ClientError {
        if code == 403 && self.has_host_token {
            text += HOST_TOKEN_ADVICE;
        }
        ClientError::Status(code, text)
    }
}

/// Returns the header value for a token. Control characters become `?`, so that a damaged token is sent and refused.
fn token_header(token: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(token.replace(char::is_control, "?").as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_token_is_not_left_out() {
        assert_eq!(token_header("“a\nb”").unwrap().as_bytes(), "“a?b”".as_bytes());
    }
}
