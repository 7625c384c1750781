//! The tokens of the unit `lictor-sidecar@ID`. Only the agent of this host accepts one, and only for the sidecar of that instance.
//!
//! Root and the agent derive them from the key of the host. So they are in no catalog and no backup, and outlast a rotation.

use data_encoding::HEXLOWER;
use ring::hmac;

use super::key::HostKey;

pub struct SidecarKey(hmac::Key);

impl SidecarKey {
    /// The start of all these tokens.
    pub const PREFIX: &str = "sidecar:";

    pub fn new(key: &HostKey) -> SidecarKey {
        SidecarKey(hmac::Key::new(hmac::HMAC_SHA256, key.pem().trim().as_bytes()))
    }

    /// Returns the token for the sidecar of the instance with this ID.
    pub fn token(&self, id: &str) -> String {
        let named = format!("{}{id}", SidecarKey::PREFIX);
        format!("{named}:{}", HEXLOWER.encode(hmac::sign(&self.0, named.as_bytes()).as_ref()))
    }

    /// Returns the ID of the instance for which a token is valid.
    pub fn instance<'a>(&self, token: &'a str) -> Option<&'a str> {
        let (named, tag) = token.rsplit_once(':')?;
        hmac::verify(&self.0, named.as_bytes(), &HEXLOWER.decode(tag.as_bytes()).ok()?).ok()?;
        named.strip_prefix(SidecarKey::PREFIX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_valid_only_for_its_instance_on_its_host() {
        let [own, other] = [(); 2].map(|()| SidecarKey::new(&HostKey::create().unwrap()));
        let token = own.token("web:1");
        assert_eq!(own.instance(&token), Some("web:1"));
        assert_eq!(other.instance(&token), None);
        for changed in [token.replace("web", "db"), token[..token.len() - 2].into(), "sidecar:web:".into()] {
            assert_eq!(own.instance(&changed), None, "{changed}");
        }
    }
}
