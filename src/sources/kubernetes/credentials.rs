//! Finds the address of an API server and the credentials for it, in a kubeconfig file or in the files of a pod.

use std::{env, path::Path, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::header::HeaderValue;
use rustls::{
    ClientConfig, DEFAULT_VERSIONS,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use serde_json::Value;
use url::Url;

use super::{settings::Settings, yaml};
use lictor_io::{
    net::tls::{TrustedServers, client_config, provider, trust_store},
    plain_text::{self, decode, display_io_error, normalize},
};

/// Where Kubernetes puts the token of a pod, and the certificate of its authority.
const POD_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Maximum size of a kubeconfig file, and of the files that it names. A larger one is an error.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Where the steps for a kubeconfig file with a token are.
const RECIPE: &str =
    "examples/kubernetes/README.md shows how to write a file with the token of a service account";

pub struct Credentials {
    pub server: Url,
    /// The name in the server's certificate, if it is not that of the URL.
    pub server_name: Option<String>,
    /// `None` for a URL with `http`.
    pub tls: Option<Arc<ClientConfig>>,
    pub authorization: Option<HeaderValue>,
}

/// Returns the content of a file, whose path may be relative to the kubeconfig file.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, String>;

impl Settings {
    /// Returns why this agent could not connect to the API server, as far as its files show that.
    pub fn check_credentials(&self) -> Result<(), String> {
        Credentials::read(self).map(drop)
    }
}

impl Credentials {
    /// Reads the files. They are read for each connection, because tokens and certificates are replaced.
    pub fn read(settings: &Settings) -> Result<Credentials, String> {
        let Some(path) = &settings.kubeconfig else {
            let address =
                env::var("KUBERNETES_SERVICE_HOST").ok().zip(env::var("KUBERNETES_SERVICE_PORT").ok());
            let (host, port) =
                address.ok_or("kubeconfig is not set, and this agent does not run in a pod")?;
            return Credentials::of_pod(&host, &port, &|file| read(&Path::new(POD_FOLDER).join(file)));
        };
        let text = decode(&read(path)?).map_err(|error| format!("{}: {error}", path.display()))?;
        let folder = path.parent().unwrap_or(path);
        let context = settings.context.as_deref();
        let found = Credentials::of_kubeconfig(&text, context, &|file| read(&folder.join(file)));
        found.map_err(|error| format!("{}: {error}", path.display()))
    }

    fn of_pod(host: &str, port: &str, read: ReadFile) -> Result<Credentials, String> {
        let host = if host.contains(':') { format!("[{host}]") } else { host.into() };
        Ok(Credentials {
            server: server(&format!("https://{host}:{port}"))?,
            server_name: None,
            tls: Some(tls(authorities(&read("ca.crt")?)?, None)?),
            authorization: Some(bearer(&read("token")?)?),
        })
    }

    pub fn of_kubeconfig(text: &str, context: Option<&str>, read: ReadFile) -> Result<Credentials, String> {
        let file = yaml::parse(text)?;
        let context = context.or(file["current-context"].as_str());
        let context = entry(
            &file,
            "context",
            context.ok_or("it has no current-context; set lictor.kubernetes.context")?,
        )?;
        let cluster = entry(&file, "cluster", context["cluster"].as_str().unwrap_or_default())?;
        let user = context["user"].as_str();
        let user = user.map_or(Ok(&Value::Null), |name| entry(&file, "user", name))?;
        if !cluster["proxy-url"].is_null() {
            return Err("found proxy-url; expected a direct connection to the API server".into());
        }
        // kubectl runs no plugin if the user has other credentials.
        let credentials = ["token", "tokenFile", "client-certificate", "client-certificate-data"];
        let needs_plugin = credentials.iter().all(|key| user[*key].is_null());
        let mut unsupported =
            ["auth-provider", "password", "as"].into_iter().chain(needs_plugin.then_some("exec"));
        if let Some(key) = unsupported.find(|key| !user[*key].is_null()) {
            return Err(format!("found {key}; expected only a token or a client certificate; {RECIPE}"));
        }
        let server = server(cluster["server"].as_str().unwrap_or_default())?;
        let server_name = cluster["tls-server-name"].as_str().map(Into::into);
        if server.scheme() == "http" {
            // Others could read the token.
            return Ok(Credentials { server, server_name, tls: None, authorization: None });
        }
        let content = |of: &Value, key: &str| match (of[&*format!("{key}-data")].as_str(), of[key].as_str()) {
            (Some(data), _) => {
                let data = STANDARD.decode(data.split_whitespace().collect::<String>());
                data.map(Some).map_err(|_| format!("{key}-data is invalid; expected base64"))
            }
            (None, path) => path.map(read).transpose(),
        };
        let trusted = match content(cluster, "certificate-authority")? {
            Some(pem) => authorities(&pem)?,
            None if cluster["insecure-skip-tls-verify"].as_bool() == Some(true) => TrustedServers::All,
            None => TrustedServers::OfSystem,
        };
        let key = match (content(user, "client-certificate")?, content(user, "client-key")?) {
            (Some(certificate), Some(key)) => Some(certified_key(&certificate, &key)?),
            (None, None) => None,
            _ => return Err("found only one of client-certificate and client-key; expected both".into()),
        };
        let token = match (user["tokenFile"].as_str().map(read), user["token"].as_str()) {
            (None | Some(Err(_)), Some(token)) => Some(token.as_bytes().to_vec()),
            (of_file, _) => of_file.transpose()?,
        };
        let authorization = token.map(|token| bearer(&token)).transpose()?;
        Ok(Credentials { server, server_name, tls: Some(tls(trusted, key)?), authorization })
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = plain_text::read(path, FILE_BYTES_MAX);
    let bytes = bytes.map_err(|error| format!("{}: {}", path.display(), display_io_error(&error)))?;
    Ok(normalize(&bytes))
}

/// Returns the context, cluster or user with this name.
fn entry<'a>(file: &'a Value, kind: &str, name: &str) -> Result<&'a Value, String> {
    let all = file[&*format!("{kind}s")].as_array().map_or(&[][..], Vec::as_slice);
    let found = all.iter().find(|it| it["name"].as_str() == Some(name)).map(|it| &it[kind]);
    found.ok_or_else(|| {
        let names: Vec<&str> = all.iter().filter_map(|it| it["name"].as_str()).take(10).collect();
        format!("it has no {kind} {name:?}; expected one of {names:?}")
    })
}

fn server(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or_else(|| format!("the server is {text:?}; expected a URL such as https://10.0.0.1:6443"))
}

fn bearer(token: &[u8]) -> Result<HeaderValue, String> {
    let header = HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat());
    let mut header = header.map_err(|_| "the token is invalid; expected one line")?;
    header.set_sensitive(true);
    Ok(header)
}

fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok().filter(|all| !all.is_empty())
}

fn authorities(pem: &[u8]) -> Result<TrustedServers, String> {
    let store = trust_store(certificates(pem).unwrap_or_default());
    if store.is_empty() {
        return Err("the certificate authority is invalid; expected certificates in PEM".into());
    }
    Ok(TrustedServers::Of(store.into()))
}

fn certified_key(certificate: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, String> {
    let chain = certificates(certificate).ok_or("client-certificate is invalid; expected PEM")?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "client-key is invalid; expected PEM")?;
    let key =
        provider().key_provider.load_private_key(key).map_err(|error| format!("client-key: {error}"))?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

fn tls(trusted: TrustedServers, key: Option<Arc<CertifiedKey>>) -> Result<Arc<ClientConfig>, String> {
    client_config(trusted, key, provider(), DEFAULT_VERSIONS).map(Arc::new).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_byte_in_a_kubeconfig_file_is_an_error_with_its_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"kind: Config\ncurrent-context: caf\xe9\n").unwrap();
        let settings = Settings { kubeconfig: Some(file.path().into()), ..Settings::default() };
        let error = settings.check_credentials().unwrap_err();
        assert!(error.contains("found the byte 0xe9 in line 2"), "{error}");
    }
}
