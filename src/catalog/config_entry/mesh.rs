//! The kind `mesh`: settings for all proxies, which a service cannot change.

use super::fields::fields;
use crate::{Text, syntax::decode::Unsupported};

fields! {
    pub struct Mesh {
        transparent_proxy: MeshTransparentProxy,
        allow_enabling_permissive_mutual_tls: bool = "AllowEnablingPermissiveMutualTLS",
        tls: Option<MeshTls> = "TLS",
        http: Option<MeshHttp> = "HTTP",
        _peering: Unsupported = "Peering",
    }

    pub struct MeshTransparentProxy { mesh_destinations_only: bool }

    pub struct MeshTls { incoming: Option<TlsLimits>, outgoing: Option<TlsLimits> }

    pub struct TlsLimits {
        min_version: Text = "TLSMinVersion",
        max_version: Text = "TLSMaxVersion",
        cipher_suites: Vec<Text>,
    }

    pub struct MeshHttp { sanitize_x_forwarded_client_cert: bool }
}

const TLS_VERSIONS: [&str; 6] = ["", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"];

impl Mesh {
    /// Rejects the settings that would restrict access, because proxies do not enforce them.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.transparent_proxy.mesh_destinations_only {
            let reason = "lictor has no transparent proxying, so other destinations would stay reachable";
            return Err(format!("TransparentProxy.MeshDestinationsOnly is not supported: {reason}"));
        }
        let Some(MeshTls { incoming, outgoing }) = &self.tls else { return Ok(()) };
        incoming.iter().try_for_each(|limits| limits.check("TLS.Incoming"))?;
        outgoing.iter().try_for_each(|limits| limits.check("TLS.Outgoing"))
    }
}

impl TlsLimits {
    fn check(&self, place: &str) -> Result<(), String> {
        for (field, version) in [("TLSMinVersion", &self.min_version), ("TLSMaxVersion", &self.max_version)] {
            if !TLS_VERSIONS.contains(&&**version) {
                let expected = TLS_VERSIONS[1..].join(", ");
                return Err(format!("{place}.{field} is {version:?}; expected one of {expected}"));
            }
        }
        let restriction = match () {
            () if &*self.min_version == "TLSv1_3" => "TLSMinVersion = \"TLSv1_3\"".into(),
            () if TLS_VERSIONS[2..5].contains(&&*self.max_version) => {
                format!("TLSMaxVersion = {:?}", self.max_version)
            }
            () if !self.cipher_suites.is_empty() => "CipherSuites".into(),
            () => return Ok(()),
        };
        Err(format!(
            "{place}.{restriction} is not supported: proxies use TLS 1.2 and 1.3 with their own cipher suites"
        ))
    }
}
