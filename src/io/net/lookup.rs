//! Resolves host names with `/etc/hosts` and the DNS servers in `/etc/resolv.conf`, as Consul does.
//!
//! The resolver of the C library is not used, because it loads libraries at run time. This is not safe in a static
//! program. It also blocks a thread for each name.

#[cfg(any(test, debug_assertions))]
pub mod fuzz;

use std::{
    env,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    path::Path,
    time::Duration,
};

use futures_util::{
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use hickory_proto::{
    op::{Header, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RecordType},
    serialize::binary::{BinDecodable, BinDecoder},
};
use nix::net::if_::if_nametoindex;
use resolv_conf::Config;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{datagram::Datagram, reason, stream::Stream, unspecified_address};
use crate::{plain_text, shortage::is_shortage};

/// Timeout for one name, with all its search domains and DNS servers.
const LOOKUP_LIMIT: Duration = Duration::from_secs(30);
/// Timeout for the addresses of one type after those of the other were found, because some DNS servers ignore queries for
/// AAAA records.
const OTHER_TYPE_LIMIT: Duration = Duration::from_millis(500);
/// Timeout for connecting to an address of a host that has further ones.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const HOSTS_PATH: &str = "/etc/hosts";
const RESOLV_CONF_PATH: &str = "/etc/resolv.conf";
pub const DNS_PORT: u16 = 53;
/// Maximum number of DNS servers that are used, as in the C library.
const SERVERS_MAX: usize = 3;
/// Maximum size of `/etc/hosts`. With a larger file, lookups fail.
const HOSTS_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of `/etc/resolv.conf`. With a larger file, lookups that need it fail.
const RESOLV_CONF_BYTES_MAX: u64 = 1 << 20;

/// Settings in `/etc/resolv.conf`.
#[derive(Debug, PartialEq, Eq)]
struct Resolver {
    servers: Vec<SocketAddr>,
    /// Domains that are appended to short names.
    search: Vec<String>,
    /// Minimum number of dots in a name that is first queried without a search domain.
    dots_min: usize,
    /// Timeout for one response.
    wait: Duration,
    attempts: usize,
    /// Whether queries start at any server, instead of the first one.
    rotates: bool,
    /// Whether queries are sent only over TCP.
    uses_tcp: bool,
    /// Whether a name without dots is also queried without a search domain.
    queries_top_level: bool,
    queries_v6: bool,
}

/// What the resolver takes from the host and the process.
#[derive(Default)]
struct Environment {
    host_name: String,
    /// The variable `LOCALDOMAIN`, which replaces the search domains.
    search: Option<String>,
    /// The variable `RES_OPTIONS`, with further options.
    options: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Response {
    /// The addresses of the name. Empty if it has none or does not exist.
    Addresses(Vec<IpAddr>),
    /// The response did not fit into a UDP packet.
    Truncated,
    /// The server cannot answer this query.
    Failed,
}

/// Returns all addresses of a host, with `port`. Those to which this host has no route come last.
///
/// # Errors
/// The name has no address, or no DNS server has responded.
pub fn lookup(host: &str, port: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![(address, port).into()]);
        }
        // An invalid byte spoils only the word that contains it, so that other names are still resolved.
        let hosts = read_file(HOSTS_PATH, HOSTS_BYTES_MAX)?;
        let found = addresses_in_hosts(&String::from_utf8_lossy(&hosts), host);
        let found = match found.is_empty() {
            true if is_localhost(host) => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            true => {
                let settings = read_file(RESOLV_CONF_PATH, RESOLV_CONF_BYTES_MAX)?;
                let resolver = Resolver::parse(&String::from_utf8_lossy(&settings), &Environment::current());
                let slow =
                    |_| Err(io::Error::new(ErrorKind::TimedOut, "the DNS servers did not respond in time"));
                let result = timeout(LOOKUP_LIMIT, resolver.lookup(host)).await.unwrap_or_else(slow);
                result.map_err(|error| with_invalid_byte(error, &hosts, &settings))?
            }
            false => found,
        };
        let mut found: Vec<SocketAddr> = found.into_iter().map(|address| (address, port).into()).collect();
        found.sort_by_key(|address| (!has_route(*address), address.is_ipv6()));
        found.dedup();
        Ok(found)
    })
}

/// Like [`lookup`], for code that runs outside the async runtime or may block.
pub fn lookup_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(lookup(host, port))
    };
    // A thread that belongs to a runtime cannot run another one.
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|_| Err(io::Error::other("the lookup panicked")))
}

/// Connects to the first address of a host that accepts the connection.
///
/// # Errors
/// Returns the error of the last address.
pub async fn connect_to_host(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_to_any(&lookup(host, port).await?, TcpStream::connect).await
}

impl Stream {
    /// Works like [`connect_to_host`].
    pub async fn connect_to_host(host: &str, port: u16) -> io::Result<Stream> {
        connect_to_any(&lookup(host, port).await?, Stream::connect).await
    }
}

/// Tries the addresses in their order. Only the last one may use up the time of the caller.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let Some((last, others)) = addresses.split_last() else { return Err(ErrorKind::NotFound.into()) };
    for address in others {
        if let Ok(Ok(connection)) = timeout(CONNECT_LIMIT, connect(*address)).await {
            return Ok(connection);
        }
    }
    connect(*last).await
}

/// Returns whether the system has a route to an address. This sends no packet.
fn has_route(to: SocketAddr) -> bool {
    if_simulated!(|_world| true);
    std::net::UdpSocket::bind(unspecified_address(to)).and_then(|socket| socket.connect(to)).is_ok()
}

/// Returns whether a name always means this host (RFC 6761, section 6.3).
fn is_localhost(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    host == "localhost" || host.ends_with(".localhost")
}

/// Returns the normalized text of a file. A file that cannot be read counts as empty, as in the C library, unless this
/// process lacks the resources to read it.
fn read_file(path: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
    match plain_text::read(Path::new(path), bytes_max) {
        Ok(bytes) => Ok(plain_text::normalize(&bytes)),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            Err(io::Error::other(format!("{path}: {error}")))
        }
        Err(error) if is_shortage(&error) => Err(error),
        Err(_) => Ok(Vec::new()),
    }
}

/// Adds the first invalid byte outside of comments to the error of a lookup, because it may be the cause.
fn with_invalid_byte(error: io::Error, hosts: &[u8], resolv_conf: &[u8]) -> io::Error {
    for (path, text, comment_marks) in
        [(HOSTS_PATH, hosts, &b"#"[..]), (RESOLV_CONF_PATH, resolv_conf, b"#;")]
    {
        let lines = text.split(|byte| *byte == b'\n');
        let data = lines.filter_map(|line| line.split(|byte| comment_marks.contains(byte)).next());
        if let Err(invalid) = plain_text::decode(&Vec::from_iter(data).join(&b'\n'))
            && !is_shortage(&error)
        {
            return io::Error::new(error.kind(), format!("{}; {path}: {invalid}", reason(&error)));
        }
    }
    error
}

/// Returns the words of each line in the text of `/etc/hosts`: an address, and its names.
pub fn hosts_lines(text: &str) -> impl Iterator<Item = std::str::SplitWhitespace<'_>> {
    text.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace())
}

/// Returns the addresses of a host in the text of `/etc/hosts`.
fn addresses_in_hosts(text: &str, host: &str) -> Vec<IpAddr> {
    let host = host.trim_end_matches('.');
    let found = hosts_lines(text).filter_map(|mut words| {
        let address = words.next()?.parse().ok()?;
        words.any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host)).then_some(address)
    });
    found.collect()
}

/// Parses the address of a DNS server. A link-local address may contain its interface, as in `fe80::1%eth0`.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some((text.parse::<IpAddr>().ok()?, DNS_PORT).into());
    };
    let interface = interface.parse().ok().or_else(|| if_nametoindex(interface).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, interface).into())
}

/// Returns all DNS servers in the text of `/etc/resolv.conf`, also those beyond the number that programs use.
///
/// The crate `resolv_conf` would drop a server on an interface such as `br-lan` or `eth0.100`.
pub fn name_servers(text: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        if words.next()? == "nameserver" { parse_server(words.next()?) } else { None }
    };
    text.lines().filter_map(server).collect()
}

impl Environment {
    fn current() -> Environment {
        Environment {
            host_name: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
            search: env::var("LOCALDOMAIN").ok(),
            options: env::var("RES_OPTIONS").unwrap_or_default(),
        }
    }
}

impl Resolver {
    /// Parses the text of `/etc/resolv.conf`, as resolv.conf(5) describes it. Unknown lines and options are ignored.
    fn parse(text: &str, environment: &Environment) -> Resolver {
        // The C library ignores `search` without domains, but the parser would forget the earlier ones.
        let lines = Vec::from_iter(text.lines().filter(|line| line.trim() != "search"));
        let settings = format!("{}\noptions {}", lines.join("\n"), environment.options);
        let (config, _ignored) = Config::parse_with_errors(settings.as_bytes());

        let mut search = Vec::from_iter(config.get_last_search_or_domain().map(String::as_str));
        if let Some(domains) = &environment.search {
            search = domains.split_whitespace().collect();
        } else if search.is_empty() {
            search.extend(environment.host_name.split_once('.').map(|(_, domain)| domain));
        }
        let domains = search.into_iter().map(|domain| domain.trim_matches('.').to_string());

        let mut servers = name_servers(text);
        servers.truncate(SERVERS_MAX);
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }
        Resolver {
            servers,
            search: domains.filter(|domain| !domain.is_empty() && !domain.contains('\u{fffd}')).collect(),
            dots_min: config.ndots.min(15) as usize,
            wait: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5) as usize,
            rotates: config.rotate,
            uses_tcp: config.use_vc,
            queries_top_level: !config.no_tld_query,
            queries_v6: !config.no_aaaa,
        }
    }

    /// Returns the complete names that a name can mean, in the order in which they are tried.
    fn candidates(&self, host: &str) -> Vec<String> {
        if host.ends_with('.') {
            return vec![host.into()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{host}.{domain}")).collect();
        let is_long = host.matches('.').count() >= self.dots_min;
        if self.queries_top_level || host.contains('.') || names.is_empty() {
            names.insert(if is_long { 0 } else { names.len() }, host.into());
        }
        names
    }

    async fn lookup(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut failure = None;
        for name in self.candidates(host) {
            let types = [RecordType::A].into_iter().chain(self.queries_v6.then_some(RecordType::AAAA));
            let mut lookups = Vec::new();
            for record_type in types {
                lookups.push(self.addresses(&name, record_type));
            }
            match join_addresses(lookups).await {
                Ok(found) if found.is_empty() => {}
                Ok(found) => return Ok(found),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| io::Error::new(ErrorKind::NotFound, "no such host")))
    }

    /// Asks the servers in turn until one of them answers.
    async fn addresses(&self, name: &str, record_type: RecordType) -> io::Result<Vec<IpAddr>> {
        let Some(query) = new_query(name, record_type, fastrand::u16(..)) else { return Ok(Vec::new()) };
        let mut failure = io::Error::new(ErrorKind::TimedOut, "the DNS servers did not respond in time");
        let first = if self.rotates { fastrand::usize(..self.servers.len()) } else { 0 };
        for turn in first..first + self.attempts * self.servers.len() {
            let server = self.servers[turn % self.servers.len()];
            let response = async {
                if self.uses_tcp {
                    exchange_over_tcp(server, &query).await
                } else {
                    exchange(server, &query).await
                }
            };
            match timeout(self.wait, response).await {
                Ok(Ok(Response::Addresses(found))) => return Ok(found),
                Ok(Ok(_)) => failure = io::Error::other(format!("the DNS server {server} cannot answer")),
                Ok(Err(error)) => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }
}

/// Returns the addresses that all lookups have found. If one of them has found some, the others may fail.
async fn join_addresses(
    lookups: impl IntoIterator<Item = impl Future<Output = io::Result<Vec<IpAddr>>>>,
) -> io::Result<Vec<IpAddr>> {
    let mut lookups: FuturesUnordered<_> = lookups.into_iter().collect();
    let (mut found, mut failure, mut limit) = (Vec::new(), None, Duration::MAX);
    while let Ok(Some(result)) = timeout(limit, lookups.next()).await {
        match result {
            Ok(addresses) => found.extend(addresses),
            Err(error) => failure = Some(error),
        }
        if !found.is_empty() {
            limit = OTHER_TYPE_LIMIT;
        }
    }
    failure.filter(|_| found.is_empty()).map_or(Ok(found), Err)
}

/// Sends a query over UDP, and over TCP if the response does not fit.
async fn exchange(server: SocketAddr, query: &Message) -> io::Result<Response> {
    let socket = Datagram::connect(unspecified_address(server), server).await?;
    socket.send(&query.to_vec().map_err(io::Error::other)?).await?;
    let mut packet = [0; 4096];
    loop {
        let length = socket.recv(&mut packet).await?;
        match parse_response(&packet[..length], query) {
            Some(Response::Truncated) => return exchange_over_tcp(server, query).await,
            Some(response) => return Ok(response),
            // This packet does not belong to the query.
            None => {}
        }
    }
}

async fn exchange_over_tcp(server: SocketAddr, query: &Message) -> io::Result<Response> {
    let mut stream = Stream::connect(server).await?;
    let encoded = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(encoded.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), &encoded[..]].concat()).await?;
    let mut packet = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut packet).await?;
    Ok(parse_response(&packet, query).unwrap_or(Response::Failed))
}

/// Returns a recursive query, or `None` if no DNS name has this form.
fn new_query(name: &str, record_type: RecordType, id: u16) -> Option<Message> {
    // Labels are taken as they are, without escape sequences and without IDNA.
    let name = Name::from_labels(name.trim_end_matches('.').split('.').map(str::as_bytes)).ok()?;
    let mut query = Message::new(id, MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, record_type));
    Some(query)
}

/// Parses a response. Returns `None` if it does not belong to the query or is malformed. Only the sections that are
/// needed are decoded, because a truncated response may end within a record.
fn parse_response(packet: &[u8], query: &Message) -> Option<Response> {
    let mut decoder = BinDecoder::new(packet);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    let question = Query::read(&mut decoder).ok().filter(|it| query.queries.contains(it))?;
    if metadata.id != query.metadata.id
        || metadata.message_type != MessageType::Response
        || counts.queries != 1
    {
        return None;
    }
    match metadata.response_code {
        ResponseCode::NoError if metadata.truncation => return Some(Response::Truncated),
        ResponseCode::NoError => {}
        ResponseCode::NXDomain => return Some(Response::Addresses(Vec::new())),
        _ => return Some(Response::Failed),
    }
    let (answers, ..) =
        Message::read_records(&mut decoder, counts.answers.into(), false, OpCode::Query).ok()?;
    // The server also returns the aliases that lead to the addresses. Their records are skipped.
    let wanted = (question.query_type(), question.query_class());
    let answers = answers.iter().filter(|record| (record.record_type(), record.dns_class) == wanted);
    Some(Response::Addresses(answers.filter_map(|record| record.data.ip_addr()).collect()))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use hickory_proto::rr::{RData, Record, rdata};

    use super::*;

    #[test]
    fn hosts_file_is_searched_for_all_addresses() {
        let text =
            "127.0.0.1 localhost\n# 10.0.0.9 db\n10.0.0.1\tdb.example DB # 10.0.0.8 web\nfd00::1 db\nx db\n";
        let found = addresses_in_hosts(text, "db");
        assert_eq!(found, ["10.0.0.1".parse::<IpAddr>().unwrap(), "fd00::1".parse().unwrap()]);
        assert_eq!(addresses_in_hosts(text, "db.example.").len(), 1);
        assert!(addresses_in_hosts(text, "web").is_empty());
    }

    #[test]
    fn resolver_settings_are_parsed() {
        let text = "; comment\nnameserver 10.0.0.53\nnameserver fe80::1%1\nnameserver x\nsearch a.example b.example.\n\
                    options ndots:2 timeout:1 rotate attempts:200\n";
        let resolver = Resolver::parse(text, &Environment::default());
        let expected = ["10.0.0.53:53", "[fe80::1%1]:53"].map(|server| server.parse().unwrap());
        assert_eq!(resolver.servers, expected);
        assert_eq!((resolver.dots_min, resolver.wait, resolver.attempts), (2, Duration::from_secs(1), 5));
        assert_eq!(resolver.candidates("db.x"), ["db.x.a.example", "db.x.b.example", "db.x"]);
        assert_eq!(resolver.candidates("a.b.c"), ["a.b.c", "a.b.c.a.example", "a.b.c.b.example"]);
        assert_eq!(resolver.candidates("db."), ["db."]);
        assert_eq!(Resolver::parse("", &Environment::default()).servers, ["127.0.0.1:53".parse().unwrap()]);
    }

    #[test]
    fn search_domains_follow_the_manual_page() {
        let names = |text: &str, search: Option<&str>, options: &str| {
            let (host_name, search) = ("oak.corp.example".into(), search.map(String::from));
            let environment = Environment { host_name, search, options: options.into() };
            Resolver::parse(text, &environment).candidates("db").join(" ")
        };
        assert_eq!(names("", None, ""), "db.corp.example db", "the default is the domain of the host");
        assert_eq!(names("search\n", None, ""), "db.corp.example db");
        assert_eq!(names("search .\n", None, ""), "db");
        assert_eq!(names("search a\nsearch b\nsearch \n", None, ""), "db.b db");
        assert_eq!(names("search a\ndomain b\n", None, ""), "db.b db");
        assert_eq!(names("search a\nunknown\noptions unknown ndots:x ndots:0\n", None, ""), "db db.a");
        assert_eq!(names("domain a\nsearch b c # d\n;search e\n", None, ""), "db.b db.c db");
        assert_eq!(names("search a\n", Some("b c"), "ndots:0"), "db db.b db.c");
        assert_eq!(names("options no-tld-query\n", None, ""), "db.corp.example");
        let resolver = Resolver::parse("options ndots:1000 rotate use-vc no-aaaa", &Environment::default());
        assert!(resolver.dots_min == 15 && resolver.rotates && resolver.uses_tcp && !resolver.queries_v6);
    }

    #[test]
    fn files_are_read_in_other_encodings_and_up_to_a_limit() {
        let text = "# café\n10.0.0.1 db.\nnameserver 10.0.0.53\n";
        let latin1: Vec<u8> = text.chars().map(|it| it as u8).collect();
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [latin1, utf16, text.replace('\n', "\r").into(), text.replace('\n', "\r\n").into()] {
            let text = String::from_utf8_lossy(&plain_text::normalize(&bytes)).into_owned();
            assert_eq!(addresses_in_hosts(&text, "db"), [IpAddr::from([10, 0, 0, 1])]);
            assert_eq!(
                Resolver::parse(&text, &Environment::default()).servers,
                ["10.0.0.53:53".parse().unwrap()]
            );
        }
        let error = read_file("Cargo.toml", 10).unwrap_err();
        assert_eq!(error.to_string(), "Cargo.toml: the file has more than 10 bytes");
        assert_eq!(read_file("/dev/zero", 10).unwrap(), b"");
    }

    #[test]
    fn invalid_byte_spoils_only_its_word() {
        let hosts = String::from_utf8_lossy(b"10.0.0.1 caf\xe9 db\n10.0.0.2 db # caf\xe9\n");
        assert_eq!(addresses_in_hosts(&hosts, "db").len(), 2);
        let text = b"nameserver 10.0.0.53 # caf\xe9\nsearch caf\xe9 a ; caf\xe9\noptions use-vc # caf\xe9\n";
        let resolver = Resolver::parse(&String::from_utf8_lossy(text), &Environment::default());
        assert_eq!(resolver.servers, ["10.0.0.53:53".parse().unwrap()]);
        assert_eq!(resolver.candidates("db"), ["db.a", "db"]);
        assert!(resolver.uses_tcp);
    }

    #[test]
    fn failed_lookup_names_the_line_of_an_invalid_byte_outside_of_comments() {
        let invalid = "found the byte 0xe9 in line 2, as in Latin-1; expected UTF-8 text";
        let cases: [(&[u8], &[u8], String); 3] = [
            (b"# \xe9\n10.0.0.1 db # \xe9\n", b"; \xe9\nsearch a # \xe9\n", "no such host".into()),
            (b"# \xfc\n10.0.0.1 caf\xe9\n", b"", format!("no such host; /etc/hosts: {invalid}")),
            (b"", b"; \xfc\nsearch caf\xe9\n", format!("no such host; /etc/resolv.conf: {invalid}")),
        ];
        for (hosts, resolv_conf, expected) in cases {
            let error =
                with_invalid_byte(io::Error::new(ErrorKind::NotFound, "no such host"), hosts, resolv_conf);
            assert_eq!((error.kind(), error.to_string()), (ErrorKind::NotFound, expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_without_response_do_not_hide_others() {
        let addresses = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 80)));
        let connect = async |address| if address == addresses[1] { Ok(address) } else { pending().await };
        let caller_limit = Duration::from_secs(10);
        let connected = timeout(caller_limit, connect_to_any(&addresses, connect)).await;
        assert_eq!(connected.unwrap().unwrap(), addresses[1]);

        let lookup = async |found: Option<IpAddr>| match found {
            Some(address) => Ok(vec![address]),
            None => pending().await,
        };
        let found = timeout(caller_limit, join_addresses([None, Some(addresses[0].ip())].map(lookup))).await;
        assert_eq!(found.unwrap().unwrap(), [addresses[0].ip()]);
    }

    /// Returns a query for `db.example`, and a response with an alias and two addresses.
    fn exchanged() -> (Message, Message) {
        let query = new_query("db.example", RecordType::A, 7).unwrap();
        let mut response = Message::new(7, MessageType::Response, OpCode::Query);
        response.add_query(query.queries[0].clone());
        let (name, host) =
            (Name::from_ascii("db.example.").unwrap(), Name::from_ascii("x.example.").unwrap());
        response.add_answer(Record::from_rdata(name, 1, RData::CNAME(rdata::CNAME(host.clone()))));
        for last in [1, 2] {
            response.add_answer(Record::from_rdata(host.clone(), 1, RData::A(rdata::A::new(10, 0, 0, last))));
        }
        (query, response)
    }

    #[test]
    fn response_contains_the_addresses_of_aliases() {
        let (query, mut response) = exchanged();
        let parse = |response: &Message| parse_response(&response.to_vec().unwrap(), &query);
        let expected = [1, 2].map(|last| Ipv4Addr::new(10, 0, 0, last).into());
        assert_eq!(parse(&response), Some(Response::Addresses(expected.into())));
        response.metadata.truncation = true;
        assert_eq!(parse(&response), Some(Response::Truncated));
        let packet = response.to_vec().unwrap();
        assert_eq!(parse_response(&packet[..packet.len() - 1], &query), Some(Response::Truncated));
        response.metadata.response_code = ResponseCode::NXDomain;
        assert_eq!(parse(&response), Some(Response::Addresses(vec![])));
        response.metadata.response_code = ResponseCode::ServFail;
        assert_eq!(parse(&response), Some(Response::Failed));
        response.metadata.id = 8;
        assert_eq!(parse(&response), None, "the response belongs to another query");
        let underscored = new_query("_db.Example.", RecordType::AAAA, 7).unwrap().to_vec().unwrap();
        assert_eq!(underscored, b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03_db\x07Example\0\0\x1c\0\x01");
        assert_eq!(new_query(&"a".repeat(64), RecordType::A, 7), None);
        assert_eq!(new_query(&["a"; 200].join("."), RecordType::A, 7), None);
    }

    #[test]
    fn damaged_responses_do_not_cause_a_panic() {
        let (query, response) = exchanged();
        let packet = response.to_vec().unwrap();
        for length in 0..packet.len() {
            assert_eq!(parse_response(&packet[..length], &query), None);
        }
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let mut damaged = packet.clone();
            for _ in 0..random.usize(1..4) {
                damaged[random.usize(..packet.len())] = random.u8(..);
            }
            let _any = parse_response(&damaged, &query);
        }
    }
}
