//! The certificates of a proxy, and the TLS settings of its public listener and of its clusters.
//!
//! Sessions are never resumed, so that each connection is verified with the current roots and the current time.

use envoy_types::{
    pb::{
        envoy::{
            config::core::v3::{TransportSocket, transport_socket::ConfigType},
            extensions::transport_sockets::tls::v3::{
                CertificateValidationContext, CommonTlsContext, DownstreamTlsContext, SdsSecretConfig,
                Secret, SubjectAltNameMatcher, TlsCertificate, TlsParameters, UpstreamTlsContext,
                common_tls_context::{CombinedCertificateValidationContext, ValidationContextType},
                downstream_tls_context::SessionTicketKeysType,
                secret,
                subject_alt_name_matcher::SanType,
                tls_parameters::TlsProtocol,
            },
            r#type::matcher::v3::string_matcher::MatchPattern,
        },
        google::protobuf::Any,
    },
    util::pack_any,
};
use prost::Message;

use super::{
    config::Protocol,
    identities::Services,
    input::Input,
    output::{Output, Resource, ResourceType},
    proto::{count, flag, inline, label, same_stream, text_matcher},
};
use lictor_io::message;

const ROOTS: &str = "roots";
/// Maximum length of a server name in TLS. A longer one is not sent.
const SNI_BYTES_MAX: usize = 253;

pub(super) fn add_secrets(input: &Input, output: &mut Output) {
    let roots: String =
        input.roots.roots.iter().map(|root| format!("{}\n", root.root_cert.trim_end())).collect();
    let roots = message!(CertificateValidationContext { trusted_ca: Some(inline(&roots)) });
    let leaf = message!(TlsCertificate {
        certificate_chain: Some(inline(&input.leaf.chain)),
        private_key: Some(inline(&input.leaf.key)),
    });
    for (name, value) in [
        (ROOTS.to_string(), secret::Type::ValidationContext(roots)),
        (leaf_name(input), secret::Type::TlsCertificate(leaf)),
    ] {
        let secret = message!(Secret { name, r#type: Some(value) });
        output.add(Resource::new(ResourceType::Secret, &secret.name, secret.encode_to_vec()));
    }
}

/// Returns the settings of a listener whose handshake succeeds only with the certificates of `clients`.
pub(super) fn server(input: &Input, clients: &Services, protocol: Protocol) -> TransportSocket {
    let alpn_protocols = match protocol {
        Protocol::Tcp => Vec::new(),
        Protocol::Http => vec!["http/1.1".into()],
        Protocol::Http2 | Protocol::Grpc => vec!["h2".into(), "http/1.1".into()],
    };
    let common = common(input, clients.uri_patterns(&input.roots.trust_domain));
    socket(pack_any(message!(DownstreamTlsContext {
        common_tls_context: Some(message!(CommonTlsContext { alpn_protocols, ..common })),
        require_client_certificate: flag(true),
        disable_stateful_session_resumption: true,
        session_ticket_keys_type: Some(SessionTicketKeysType::DisableStatelessSessionResumption(true)),
    })))
}

/// Returns the settings of a cluster whose endpoints must have the identity `uri`.
pub(super) fn client(input: &Input, uri: String, sni: &str) -> TransportSocket {
    // Peers reject a name that is invalid in DNS. They do not need one.
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let is_valid = sni.len() <= SNI_BYTES_MAX && sni.split('.').all(is_label);
    socket(pack_any(message!(UpstreamTlsContext {
        common_tls_context: Some(common(input, vec![MatchPattern::Exact(uri)])),
        sni: if is_valid { sni.into() } else { String::new() },
        max_session_keys: Some(count(0)),
    })))
}

/// Returns the name of the leaf. It has the service, so that a proxy never uses it with the rules of another service.
fn leaf_name(input: &Input) -> String {
    format!("leaf:{}", label(&input.proxy.destination_service_name))
}

fn common(input: &Input, uris: Vec<MatchPattern>) -> CommonTlsContext {
    let secret = |name| message!(SdsSecretConfig { name, sds_config: same_stream() });
    let matcher = |pattern| {
        message!(SubjectAltNameMatcher {
            san_type: SanType::Uri.into(),
            matcher: Some(text_matcher(pattern)),
        })
    };
    let validation = message!(CombinedCertificateValidationContext {
        default_validation_context: Some(message!(CertificateValidationContext {
            match_typed_subject_alt_names: uris.into_iter().map(matcher).collect(),
        })),
        validation_context_sds_secret_config: Some(secret(ROOTS.into())),
    });
    message!(CommonTlsContext {
        tls_params: Some(message!(TlsParameters {
            tls_minimum_protocol_version: TlsProtocol::TlSv12.into(),
            tls_maximum_protocol_version: TlsProtocol::TlSv13.into(),
        })),
        tls_certificate_sds_secret_configs: vec![secret(leaf_name(input))],
        validation_context_type: Some(ValidationContextType::CombinedValidationContext(validation)),
    })
}

fn socket(context: Any) -> TransportSocket {
    message!(TransportSocket { name: "tls".into(), config_type: Some(ConfigType::TypedConfig(context)) })
}
