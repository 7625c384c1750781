//! Fuzz target for `/etc/hosts`, `/etc/resolv.conf` and the responses of the DNS servers in it.

use super::*;

/// Parses the input as both files and as a response. All results must be within their limits.
pub fn resolver(input: &[u8]) -> bool {
    // Each interface becomes a number, because the system would be asked for a name.
    let text = String::from_utf8_lossy(&plain_text::normalize(input)).replace('%', "%1 ");
    let resolver = Resolver::parse(&text, &Environment::default());
    assert!((1..=SERVERS_MAX).contains(&resolver.servers.len()) && resolver.dots_min <= 15);
    assert!((1..=5).contains(&resolver.attempts) && (1..=30).contains(&resolver.wait.as_secs()));
    for query in resolver.candidates("oak").iter().filter_map(|name| new_query(name, RecordType::A, 1)) {
        let packet = query.to_vec().expect("a valid name can be encoded");
        assert!(packet.len() <= 12 + 255 + 4 && packet.ends_with(&[0, 0, 1, 0, 1]));
    }
    let hosts = addresses_in_hosts(&text, "oak");
    assert_eq!(hosts, addresses_in_hosts(&text, "OAK."));
    assert!(hosts.is_empty() || text.to_ascii_lowercase().contains("oak"));
    let query = new_query("www.example.com", RecordType::A, 0x1234).expect("the name is valid");
    let response = parse_response(input, &query);
    if let Some(Response::Addresses(found)) = &response {
        assert!(input[..2] == [0x12, 0x34] && 15 * found.len() < input.len());
    }
    response.is_some() || !hosts.is_empty() || resolver != Resolver::parse("", &Environment::default())
}
