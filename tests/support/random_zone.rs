//! Generates small zones with delegations, aliases and wildcards.

pub const HEAD: &str = "$TTL 60\n@ SOA ns admin 1 1h 15m 1w 5m\n@ NS ns.elsewhere.test.\n";
/// The names to ask for, without the zone.
pub const NAMES: [&str; 9] = ["a", "b", "c", "a.a", "b.a", "a.b", "pay.b", "old.c", "a.b.c"];
const OWNERS: [&str; 9] = ["a", "b", "c", "a.a", "a.b", "b.c", "*", "*.a", "*.c"];
const OUTSIDE: [&str; 4] =
    ["pay.service.consul.", "old.service.consul.", "none.service.consul.", "www.elsewhere.test."];

/// Returns a valid zone. No delegation has an address, so that no query leaves the host.
pub fn zone(seed: u64) -> String {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut text = HEAD.to_string();
    for (number, owner) in OWNERS.iter().enumerate() {
        let is_wildcard = owner.starts_with('*');
        let record = match random.u8(..9) {
            0 | 1 => format!("A 192.0.2.{number}"),
            2 | 3 => format!("CNAME {}", random.choice(NAMES).unwrap()),
            4 => format!("CNAME {}", random.choice(OUTSIDE).unwrap()),
            5 if !is_wildcard => "NS ns.elsewhere.test.".into(),
            6 if !is_wildcard => {
                format!("DNAME {}", random.choice(["a", "service.consul.", "elsewhere.test."]).unwrap())
            }
            _ => continue,
        };
        text += &format!("{owner} {record}\n");
    }
    text
}
