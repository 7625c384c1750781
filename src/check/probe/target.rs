//! Reads the addresses and URLs of checks by the rules of Go, for which users have written them.

use std::fs;

use url::Url;

/// The host that an address without one means.
const LOCAL_HOST: &str = "localhost";
/// Names of ports that are known without `/etc/services`, in its format.
const KNOWN_SERVICES: &str = "ftp 21/tcp\nssh 22/tcp\ntelnet 23/tcp\nsmtp 25/tcp\ndomain 53/tcp\ndomain 53/udp\n\
    http 80/tcp\npop3 110/tcp\nimap2 143/tcp\nhttps 443/tcp\nftps 990/tcp\nimaps 993/tcp\npop3s 995/tcp";

/// Splits `host:port`. An IPv6 address is in brackets, and an empty host is this host. The port may be a name from
/// `/etc/services` for the protocol, which is `tcp` or `udp`.
pub fn split<'a>(address: &'a str, protocol: &str) -> Result<(&'a str, u16), String> {
    let missing = || format!("address {address}: missing port in address");
    let (host, port) = address.rsplit_once(':').filter(|(_, port)| !port.is_empty()).ok_or_else(missing)?;
    let by_name = || {
        let services = fs::read("/etc/services").unwrap_or_default();
        let find = |services: &str| port_of_service(services, port, protocol);
        find(&String::from_utf8_lossy(&services)).or_else(|| find(KNOWN_SERVICES))
    };
    let port = port
        .parse()
        .ok()
        .or_else(by_name)
        .ok_or_else(|| format!("lookup {protocol}/{port}: unknown port"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Ok((if host.is_empty() { LOCAL_HOST } else { host }, port))
}

/// Returns the port with this name or alias in the text of `/etc/services`.
fn port_of_service(services: &str, name: &str, protocol: &str) -> Option<u16> {
    services.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let (first, (port, its_protocol)) = (words.next()?, words.next()?.split_once('/')?);
        let has_name = words.chain([first]).any(|word| word.eq_ignore_ascii_case(name));
        port.parse().ok().filter(|_| has_name && its_protocol == protocol)
    })
}

/// Parses the URL of a check. An empty host before a port is this host.
pub fn parse_url(text: &str) -> Result<Url, url::ParseError> {
    let Some((scheme, rest)) = text.split_once("://") else { return Url::parse(text) };
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, host) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let default_host = if host.starts_with(':') { LOCAL_HOST } else { "" };
    let (path, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    // The parser would turn a backslash into a slash.
    Url::parse(&format!("{scheme}://{user}{default_host}{host}{}{query}", path.replace('\\', "%5C")))
}

/// Returns the path and the query for a request line. `^` and `|` are encoded in the path, because RFC 3986 does not
/// allow them, and servers such as Tomcat reject them.
pub fn request_target(url: &Url) -> String {
    let path = url.path().replace('^', "%5E").replace('|', "%7C");
    match url.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    }
}

/// Returns a URL with `***` in place of its user and password, because many APIs take a key as the user.
///
/// The URL may be invalid, for example because the password contains a `/`.
/// Then everything up to the last `@` counts as user and password.
pub fn without_userinfo(url: &str) -> String {
    if !url.contains('@') {
        return url.into();
    }
    let scheme = url.find(':').filter(|at| url[*at..].starts_with("://"));
    let (scheme, rest) = url.split_at(scheme.map_or(0, |at| at + "://".len()));
    let is_valid = !scheme.is_empty() && parse_url(url).is_ok_and(|url| url.has_host());
    let end = rest.find(['/', '?', '#']).filter(|_| is_valid).unwrap_or(rest.len());
    rest[..end].rfind('@').map_or_else(|| url.into(), |at| format!("{scheme}***{}", &rest[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_have_names_and_aliases() {
        let services =
            "# db 1/tcp\nsyslog 514/udp\npostgresql\t5432/tcp  postgres # database\n\nbig 70000/tcp";
        let port = |name| port_of_service(services, name, "tcp");
        assert_eq!(["postgresql", "Postgres"].map(port), [Some(5432); 2]);
        assert_eq!(["db", "syslog", "database", "big"].map(port), [None; 4]);
        assert_eq!(split(":https", "tcp"), Ok(("localhost", 443)));
        assert_eq!(split("[::1]:domain", "udp"), Ok(("::1", 53)));
    }

    #[test]
    fn paths_are_encoded_as_in_go() {
        for (url, host, target) in [
            ("http://:8080", "localhost", "/"),
            ("http://u:p@:8080/a^b|c\\d?e=^|#f", "localhost", "/a%5Eb%7Cc%5Cd?e=^|"),
            ("http://[::]:8080/a%20b c", "[::]", "/a%20b%20c"),
        ] {
            let url = parse_url(url).unwrap();
            assert_eq!((url.host_str(), &*request_target(&url)), (Some(host), target));
        }
    }

    #[test]
    fn users_and_passwords_are_hidden_even_in_invalid_urls() {
        for (url, shown) in [
            ("http://u:secret@a/b@c", "http://***@a/b@c"),
            ("http://:sec@r:et@:80", "http://***@:80"),
            ("http://u:sec/r#et@a/", "http://***@a/"),
            ("u:secret@a/?to=http://b", "***@a/?to=http://b"),
            ("http://key@a:80/", "http://***@a:80/"),
            ("http://key:@a/", "http://***@a/"),
            ("http://a:80/b:c@d", "http://a:80/b:c@d"),
        ] {
            assert_eq!(without_userinfo(url), shown);
        }
    }
}
