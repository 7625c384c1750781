//! The fuzz targets, one for each group of parsers. The tests of `tests/cases` and the fuzzers of `tests/fuzz` both
//! compile this module. A body that needs private items is in a file `fuzz.rs` next to its parser.

mod dns;
mod gossip;
mod mutate;
mod replica;
mod seeds;
#[cfg(test)]
mod tests;
mod texts;

pub use mutate::Mutator;
use seeds::{file, files, paragraphs};

pub struct Target {
    pub name: &'static str,
    /// Parses an input, and panics if an invariant is violated. Returns whether a parser has accepted the input.
    pub body: fn(&[u8]) -> bool,
    seeds: fn() -> Vec<Vec<u8>>,
    /// Texts that mutations insert, separated by `|`.
    words: &'static str,
}

pub const TARGETS: &[Target] = &[
    Target {
        name: "acl_rules",
        body: texts::acl_rules,
        seeds: || paragraphs("acl_rules"),
        words: r#"{|}|[|]|=|:|,|#|/*|*/|"deny"|"list"|"write"|policy|intentions|_prefix|key "a"|mesh = "read"|namespace"#,
    },
    Target {
        name: "certificate",
        body: |input| lictor_cluster::pki::fuzz::certificate(input) | lictor_dns::sign_fuzz::key_file(input),
        seeds: || [lictor_cluster::pki::fuzz::seeds(), lictor_dns::sign_fuzz::key_files()].concat(),
        words: "/|%|%2f|%ff|ap/default/|*|?",
    },
    Target {
        name: "config",
        body: lictor_config::fuzz::file,
        seeds: seeds::config,
        words: "{|}|[|]|,|=|:|\\u|\\ud83d|\\udc00|\\x4|/*|*/|//|#|<<E\n|<<-E\n|\nE\n|null|true|0x|-|services|check|\
                ports {|acl|${|{{ |}}|GetAllInterfaces|range |{{ end }}|\"5s\"|\"9999999h\"|9223372036854775807",
    },
    Target {
        name: "consul_agent",
        body: |input| lictor_consul::data_dir::fuzz::file(input, lictor_api::http::decode_service),
        seeds: || files("corpus/consul-agent"),
        words: r#"null|{}|[]|""|-1|9223372036854775807|_node_maintenance|"TTL":1,|"Connect":{"SidecarService":{}},"#,
    },
    Target {
        name: "consul_snapshot",
        body: |input| lictor_consul::snapshot::fuzz::snapshot(input, &lictor_api::http::DECODERS),
        seeds: seeds::consul_snapshots,
        words: "\x11|\x13|\x16|Namespace|serfHealth|consul|anonymous|Sources|Config|critical",
    },
    Target {
        name: "dns_query",
        body: dns::query,
        seeds: || files("corpus/packets"),
        words: "\x07service|\x04_tcp",
    },
    Target { name: "dns_response", body: dns::response, seeds: || files("corpus/replies"), words: "\x03www" },
    Target {
        name: "dns_transfer",
        body: lictor_dns::transfer_fuzz::signed_query,
        seeds: lictor_dns::transfer_fuzz::seeds,
        words: "\x03xfr|\x03dc1|key|secret|{|}|;|#|/*|*/|\"",
    },
    Target {
        name: "filter",
        body: lictor_api::http::filter_fuzz::expression,
        seeds: || paragraphs("filter"),
        words: "(|)|not|in|and|or|`|[|]|.|0|0x7|\\x|\\u|is|empty|matches|contains|==|!=|/|~1|Meta",
    },
    Target { name: "gossip", body: gossip::message, seeds: gossip::seeds, words: "node-0|dc" },
    Target {
        name: "request_body",
        body: lictor_api::http::fuzz::body,
        seeds: || [files("corpus/bodies"), paragraphs("request_body")].concat(),
        words: concat!(
            r#"{|}|[|]|,|:|\ud800|null|true|"9999999h"|"-5s"|""|"Check":{"TTL":"1s"}|"Checks":[{}]|"CheckID":"c",|"#,
            r#""Service":{"Service":"a"}|"Node":"oak",|{"KV":{"Verb":"set","Key":"a"}},|"lock"|"NodeChecks":[],|"#,
            r#""consul-x":"1"|${match(1)}|${"#
        ),
    },
    Target {
        name: "jwt",
        body: lictor_cluster::auth::fuzz::jwt,
        seeds: || paragraphs("jwt"),
        words: r#".|=|null|[]|"-1s"|"RS256"|"none"|"HS256"|9223372036854775807|-9e18|"/a/0"|"EC"|"RSA"|"oct"|${value.user}|$${"#,
    },
    Target {
        name: "local_files",
        body: local_file,
        seeds: || [files("corpus/stored"), files("formats/v3/serf")].concat(),
        words: concat!(
            r#"lictor |service|check|maintenance|states |1|2|{|}|[[|\ud800|null|"ttl":{"nanos":-1,"text":""}|"id":""|"#,
            r#""interval":{"nanos":9223372036854775807,"text":""}|"grpc":"a:1/b""#
        ),
    },
    Target { name: "raft", body: lictor_raft::fuzz::stored, seeds: seeds::raft, words: "V1|V4" },
    Target { name: "replica_rows", body: replica::rows, seeds: replica::seeds, words: "critical" },
    Target {
        name: "resolver",
        body: lictor_io::net::fuzz::resolver,
        seeds: || [paragraphs("resolver"), vec![file("corpus/replies/chain.bin")]].concat(),
        words: "nameserver|search|domain|options|ndots:255|timeout:0|attempts:0|#|.|..|%|::1|oak",
    },
    Target { name: "rpc", body: lictor_rpc::fuzz::frames, seeds: seeds::rpc, words: "token" },
    Target {
        name: "sources",
        body: lictor_sources::fuzz::sources,
        seeds: || paragraphs("sources"),
        words: r#"@|\\|//|:|,|80_|CHECK_|GRPC|HTTPS|null|true|::1|NodePort|LoadBalancer|*a|&a "#,
    },
    Target {
        name: "values",
        body: texts::value,
        seeds: || [paragraphs("values"), vec![b"\x12\x02ok\x08\x01".into()]].concat(),
        words: ".|-|+|h|µs|2562047h|/|:|[|]|::ffff:|%|%74|&|;|=|token|${|$${|}|match(|(|)|{999}|\\pL|(?i)",
    },
    Target {
        name: "xds",
        body: lictor_mesh::xds::fuzz::requests,
        seeds: lictor_mesh::xds::fuzz::seeds,
        words: "*|node_name",
    },
    Target {
        name: "xds_clients",
        body: lictor_api::grpc::resolver_fuzz::request,
        seeds: lictor_api::grpc::resolver_fuzz::seeds,
        words: "*|envoy|.|:",
    },
    Target {
        name: "zone_file",
        body: dns::zone_file,
        seeds: || files("corpus/zones"),
        words: "(|)|\\0|\\255|\\256|;|\t|@|*|.|..|$ORIGIN|$TTL 1|$INCLUDE x|$INCLUDE x y.|IN|CH|A|NS|SOA|CNAME|DNAME|MX|\
                TXT|SRV|HTTPS|CAA|TYPE65280|TYPE1|\\# 4 00000001|\\# 0|192.0.2.1|::1|1w|alpn=\"a,b\"|key7=|\
                $GENERATE 1-3|$|${1,3,n}|LOC|1 2 3.5 N|-2m|EUI48|RSASHA256|RRSIG|\
                mandatory=port|ipv4hint=1.2.3.4|abcdefghijklmnopqrstuvwxyzabcdefghijklmnopqrstuvwxyz",
    },
];

impl Target {
    pub fn named(name: &str) -> &'static Target {
        TARGETS
            .iter()
            .find(|target| target.name == name)
            .unwrap_or_else(|| panic!("there is no target {name}"))
    }

    pub fn mutator(&self) -> Mutator {
        Mutator::new((self.seeds)(), self.words)
    }
}

/// Reads the input as each file in the data directory, as it is and with valid checksums.
fn local_file(input: &[u8]) -> bool {
    let read = |bytes: &[u8]| lictor_local::fuzz::file(bytes) | lictor_gossip::fuzz::file(bytes);
    read(input) | read(&lictor_local::fuzz::signed(input))
}

/// Returns random numbers that depend only on the input, so that the input alone repeats a failure.
fn random_of(input: &[u8]) -> fastrand::Rng {
    fastrand::Rng::with_seed(crc32fast::hash(input).into())
}
