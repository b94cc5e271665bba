//! Settings of the public API port.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use rustls::pki_types::ServerName;

use super::ConfigFile;

#[derive(Debug, Clone, Args)]
pub(crate) struct ApiPortConfig {
    /// Serve the API and the dashboard over TLS at this address, such as 0.0.0.0:2378, while this
    /// node is a manager. Clients need a token from "ctl token create" [default: off]
    #[arg(id = "api-listen", long = "api-listen", value_name = "ADDR:PORT")]
    pub(crate) listen: Option<SocketAddr>,

    /// Add a DNS name or IP address to the API certificate that the cluster CA issues. Repeatable
    #[arg(id = "api-name", long = "api-name", value_name = "NAME")]
    pub(crate) names: Vec<String>,

    /// TLS certificate chain for the API port, reloaded when it changes [default: issued by the
    /// cluster CA]
    #[arg(id = "api-cert", long = "api-cert", value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,

    /// Private key for --api-cert
    #[arg(id = "api-key", long = "api-key", value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
}

impl ApiPortConfig {
    /// Fills in the settings that no flag has set, and validates the result.
    pub(super) fn resolve(self, file: &ConfigFile) -> anyhow::Result<Self> {
        let listen = self.listen.or(file.api_listen);
        let names = if self.names.is_empty() { file.api_names.clone() } else { self.names };
        let (cert, key) = (self.cert.or(file.api_cert.clone()), self.key.or(file.api_key.clone()));
        ensure!(cert.is_some() == key.is_some(), "api-cert and api-key must be set together");
        ensure!(
            listen.is_some() || (cert.is_none() && names.is_empty()),
            "api-cert and api-name require api-listen"
        );
        ensure!(
            cert.is_none() || names.is_empty(),
            "api-name cannot be combined with api-cert, which has its own names"
        );
        for name in &names {
            ensure!(
                ServerName::try_from(name.as_str()).is_ok(),
                "invalid api-name {name:?}: expected a DNS name or an IP address, without a port"
            );
        }
        Ok(Self { listen, names, cert, key })
    }
}
