//! Flags and environment variables for TLS connections to the agent.

use std::path::PathBuf;

use clap::Args;

use super::settings::boolean;
use crate::flags::is_set;
use lictor_client::TlsClient;
use lictor_io::net::tls::{AuthorityFiles, IdentityFiles, TrustedServers};

#[derive(Args, Clone, Default)]
#[command(next_help_heading = "Connection to the agent")]
pub struct TlsFlags {
    /// file with the certificate authorities that sign the agent's certificate (default $CONSUL_CACERT, or those of the
    /// system)
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<String>,
    /// directory with such files (default $CONSUL_CAPATH)
    #[arg(long, value_name = "DIRECTORY")]
    pub ca_path: Option<String>,
    /// certificate of this command, if the agent requires one (default $CONSUL_CLIENT_CERT)
    #[arg(long, value_name = "FILE")]
    pub client_cert: Option<String>,
    /// private key of this certificate (default $CONSUL_CLIENT_KEY)
    #[arg(long, value_name = "FILE")]
    pub client_key: Option<String>,
    /// name in the agent's certificate (default $CONSUL_TLS_SERVER_NAME, or the host in the address)
    #[arg(long, value_name = "NAME")]
    pub tls_server_name: Option<String>,
}

impl TlsFlags {
    /// Reads the files that the flags or variables name. Flags override variables.
    ///
    /// # Errors
    /// Returns which file or flag is wrong.
    pub fn read(self, host: &str, variable: impl Fn(&str) -> Option<String>) -> Result<TlsClient, String> {
        let value = |flag: Option<String>, name: &str| flag.filter(is_set).or_else(|| variable(name));
        let path = |flag, name| value(flag, name).map(PathBuf::from);
        let file = path(self.ca_file, "CONSUL_CACERT").map(AuthorityFiles::File);
        let authorities = file.or_else(|| path(self.ca_path, "CONSUL_CAPATH").map(AuthorityFiles::Directory));
        // An invalid value must not turn the verification off.
        let verifies = boolean("CONSUL_HTTP_SSL_VERIFY", &variable).unwrap_or(true);
        let trusted = match authorities {
            _ if !verifies => TrustedServers::All,
            Some(files) => TrustedServers::Of(files.read()?.into()),
            None => TrustedServers::OfSystem,
        };
        let certificate = path(self.client_cert, "CONSUL_CLIENT_CERT");
        let key = match (certificate, path(self.client_key, "CONSUL_CLIENT_KEY")) {
            (Some(certificate), Some(key)) => Some(IdentityFiles { certificate, key }.read()?),
            (None, None) => None,
            _ => return Err("both client cert and client key must be provided".into()),
        };
        let name = value(self.tls_server_name, "CONSUL_TLS_SERVER_NAME").unwrap_or_else(|| host.into());
        TlsClient::new(trusted, key, name)
    }
}
