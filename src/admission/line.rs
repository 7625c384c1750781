//! The line that `lictor invite` prints and `lictor init` reads.

use std::{net::SocketAddr, str::FromStr};

use data_encoding::BASE32_NOPAD;
use ring::digest::{Context, SHA256, digest};
use uuid::Uuid;

/// What a host needs to find the servers, to verify them, and to prove that it is invited.
#[derive(Clone, PartialEq, Eq)]
pub struct InvitationLine {
    pub secret: Uuid,
    /// See [`InvitationLine::digest_of`].
    pub digest: Uuid,
    /// The name in the certificates of the servers, such as `server.dc1.consul`.
    pub server_name: String,
    pub servers: Vec<SocketAddr>,
    /// A DNS name of the servers, which outlasts their addresses. They have the port of the first address.
    pub dns_name: Option<String>,
}

const PREFIX: &str = "lictor1-";
const CHECK_BYTES: usize = 3;
/// Maximum length of an invitation. A longer one is rejected.
const LINE_BYTES_MAX: usize = 4096;
/// Maximum number of places in a text at which an invitation is looked for. Further ones are ignored.
const MENTIONS_MAX: usize = 16;

impl InvitationLine {
    /// Returns the digest of the certificates of authorities, which are DER.
    pub fn digest_of(authorities: &[Vec<u8>]) -> Uuid {
        let mut all = Context::new(&SHA256);
        authorities.iter().for_each(|der| all.update(digest(&SHA256, der).as_ref()));
        Uuid::from_slice(&all.finish().as_ref()[..16]).unwrap_or_default()
    }

    /// Returns the line. This is not `Display`, so that it does not get into a log by mistake.
    pub fn reveal(&self) -> String {
        let mut servers: String = self.servers.iter().map(|server| format!(" {server}")).collect();
        servers.extend(self.dns_name.iter().map(|name| format!(" @{name}")));
        let parts: [&[u8]; 4] =
            [self.secret.as_bytes(), self.digest.as_bytes(), self.server_name.as_bytes(), servers.as_bytes()];
        let mut bytes = parts.concat();
        bytes.extend_from_slice(&digest(&SHA256, &bytes).as_ref()[..CHECK_BYTES]);
        format!("{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }

    /// Puts the addresses of the DNS name first. The others remain, because the name may point to a dead server.
    pub async fn resolve(&mut self) -> std::io::Result<()> {
        if let Some((name, first)) = self.dns_name.as_ref().zip(self.servers.first()) {
            let named = lictor_io::net::lookup(name, first.port()).await?;
            self.servers.retain(|server| !named.contains(server));
            self.servers.splice(..0, named);
        }
        Ok(())
    }

    /// Returns the authorities of a server that this invitation names. During a rotation, that is only the new one.
    pub fn named_among(&self, all: Vec<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
        let single = all.clone().into_iter().map(|authority| vec![authority]);
        [all].into_iter().chain(single).find(|some| InvitationLine::digest_of(some) == self.digest)
    }

    fn decode(text: &str) -> Option<InvitationLine> {
        let bytes = BASE32_NOPAD.decode(text.to_ascii_uppercase().as_bytes()).ok()?;
        let (bytes, check) = bytes.split_last_chunk::<CHECK_BYTES>()?;
        let (secret, rest) =
            bytes.split_first_chunk().filter(|_| digest(&SHA256, bytes).as_ref().starts_with(check))?;
        let (digest, rest) = rest.split_first_chunk()?;
        let (server_name, servers) = str::from_utf8(rest).ok()?.split_once(' ')?;
        let (servers, dns_name) =
            servers.split_once(" @").map_or((servers, None), |(servers, name)| (servers, Some(name.into())));
        let servers = servers.split(' ').map(|server| server.parse().ok()).collect::<Option<_>>()?;
        let (secret, digest) = (Uuid::from_bytes(*secret), Uuid::from_bytes(*digest));
        Some(InvitationLine { secret, digest, server_name: server_name.into(), servers, dns_name })
    }
}

impl FromStr for InvitationLine {
    type Err = &'static str;

    /// Also reads the whole output of `lictor invite`, and a line that mail or chat has wrapped or quoted. Errors contain
    /// no part of the text.
    fn from_str(text: &str) -> Result<InvitationLine, &'static str> {
        // Join all words, and try each of their ends until the checksum fits.
        let mut joined = String::new();
        let mut ends = Vec::new();
        for word in text.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
        {
            joined.push_str(&word.to_ascii_lowercase());
            ends.push(joined.len());
        }
        let prefixes = joined.match_indices(PREFIX.trim_end_matches('-')).take(MENTIONS_MAX);
        let mut starts = prefixes.map(|(at, prefix)| at + prefix.len()).peekable();
        starts.peek().ok_or("found no invitation; expected a line that starts with lictor1-")?;
        let line = starts.find_map(|start| {
            let later = ends.iter().skip_while(|end| **end <= start);
            let mut near = later.take_while(|end| **end <= start + LINE_BYTES_MAX);
            near.find_map(|end| InvitationLine::decode(&joined[start..*end]))
        });
        line.ok_or("the invitation is incomplete or altered; copy the whole line again")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_read_from_any_text_unless_it_is_altered() {
        let servers = ["10.0.0.1:8300", "[fd00::2]:1"].map(|it| it.parse().unwrap()).into();
        let (secret, digest) = (Uuid::from_u128(7), Uuid::max());
        let invitation = InvitationLine {
            secret,
            digest,
            server_name: "server.dc1.consul".into(),
            servers,
            dns_name: Some("lictor.example".into()),
        };
        let line = invitation.reveal();
        let (start, rest) = line.split_at(8);
        let (middle, end) = rest.split_at(50);
        for text in [
            line.clone(),
            format!("\u{feff}{line}\r\n"),
            format!("Run:\n  sudo lictor init '{line}'\n"),
            format!("> > {start}\r\n> > {middle}\r\n> > {end}\r\n> > and then tell me"),
            format!("It starts with lictor1-, so use L{}{middle} \\\n{end}. Thanks", &start[1..]),
            format!("lic\n> {}", &line[3..]),
            format!("`{start}{middle}\u{200b}{end}`"),
        ] {
            assert!(text.parse() == Ok(invitation.clone()), "{text}");
        }
        for at in 0..line.len() {
            let other = if &line[at..=at] == "q" { "a" } else { "q" };
            assert!(format!("{}{other}{}", &line[..at], &line[at + 1..]).parse::<InvitationLine>().is_err());
            assert!(line[..at].parse::<InvitationLine>().is_err());
        }
    }

    #[test]
    fn search_ignores_long_lines_and_late_mentions() {
        for (mentions_before, name_bytes, is_found) in [(15, 2000, true), (16, 20, false), (0, 3000, false)] {
            let invitation = InvitationLine {
                secret: Uuid::nil(),
                digest: Uuid::nil(),
                server_name: "a".repeat(name_bytes),
                servers: vec![([10, 0, 0, 1], 8300).into()],
                dns_name: None,
            };
            let text = "lictor1- ".repeat(mentions_before) + &invitation.reveal();
            assert_eq!(text.parse::<InvitationLine>().is_ok(), is_found, "{mentions_before} {name_bytes}");
        }
    }
}
