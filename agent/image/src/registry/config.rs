//! Operator configuration for registries.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_proto::spec::image_name::CLUSTER;

use super::{Mirror, RegistryError};
use crate::oci::signature_policy::Signers;

/// Configuration of the registry client.
#[derive(Debug, Clone)]
pub struct RegistryConfig {
    /// Per-registry settings, keyed by host and optional port as in image names, such as
    /// `registry.lan:5000`.
    pub hosts: BTreeMap<String, HostConfig>,
    /// A certificate directory with one subdirectory per registry, like Docker's
    /// `/etc/docker/certs.d`. Each `*.crt` file is a trusted CA for that registry. `NAME.cert` and
    /// `NAME.key` are the client certificate and key.
    pub certs_dir: Option<PathBuf>,
    /// The local socket of the built-in registry, which image names refer to as `cluster`.
    pub socket: Option<PathBuf>,
    /// The keys that images must be signed with.
    pub signers: Signers,
    /// Maximum number of concurrent layer downloads.
    pub max_downloads: usize,
}

/// Connection settings for one registry.
#[derive(Debug, Clone, Default)]
pub struct HostConfig {
    /// Whether to use plain HTTP instead of HTTPS.
    pub plain_http: bool,
    /// PEM files with CA certificates to trust in addition to the system roots and `certs_dir`.
    pub ca_files: Vec<PathBuf>,
    /// The client certificate for mutual TLS.
    pub certificate: Option<ClientCertificate>,
    /// Mirrors to try in order before the registry.
    pub mirrors: Vec<Mirror>,
}

/// Paths of a PEM client certificate chain and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ClientCertificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The CA and client certificate files for a connection.
#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    /// PEM files of CAs to trust in addition to the system's.
    pub authorities: Vec<PathBuf>,
    /// The certificate for mutual TLS.
    pub client_cert: Option<ClientCertificate>,
}

impl TlsFiles {
    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let client_cert = self
            .client_cert
            .iter()
            .flat_map(|client_cert| [&client_cert.certificate, &client_cert.key]);
        self.authorities.iter().chain(client_cert)
    }
}

impl Default for RegistryConfig {
    /// Returns an empty configuration with three concurrent downloads, as in Docker.
    fn default() -> Self {
        Self {
            hosts: BTreeMap::new(),
            certs_dir: None,
            socket: None,
            signers: Vec::new(),
            max_downloads: 3,
        }
    }
}

impl RegistryConfig {
    pub(super) fn host(&self, host: &str) -> HostConfig {
        self.hosts.get(host).cloned().unwrap_or_default()
    }

    /// Returns whether `host` is configured as a registry or a mirror.
    pub(super) fn is_configured(&self, host: &str) -> bool {
        let mut mirrors = self.hosts.values().flat_map(|config| &config.mirrors);
        self.hosts.contains_key(host) || mirrors.any(|mirror| mirror.host() == host)
    }

    /// Returns the Unix socket if `host` is the built-in registry.
    pub(super) fn socket(&self, host: &str) -> Option<&Path> {
        if host == CLUSTER { self.socket.as_deref() } else { None }
    }

    /// Collects the certificate files for `host` in a stable order. Reads `certs_dir`.
    pub(super) fn trust(&self, host: &str) -> Result<TlsFiles, RegistryError> {
        let HostConfig { ca_files, certificate, .. } = self.host(host);
        let mut trust = TlsFiles { authorities: ca_files, client_cert: certificate };
        if let Some(dir) = self.certs_dir(host) {
            let read_error = |source: std::io::Error| RegistryError::CaFile {
                path: dir.clone(),
                reason: source.to_string(),
            };
            trust.authorities.extend(files_in(&dir, "crt").map_err(read_error)?);
            let client_cert = files_in(&dir, "cert").map_err(read_error)?.into_iter().next();
            let client_cert = client_cert.map(|certificate| ClientCertificate {
                key: certificate.with_extension("key"),
                certificate,
            });
            trust.client_cert = trust.client_cert.or(client_cert);
        }
        Ok(trust)
    }

    /// Returns the path at which to install a CA certificate for `host`, for use in messages.
    pub(super) fn ca_path(&self, host: &str) -> Option<PathBuf> {
        Some(self.certs_dir(host)?.join("ca.crt"))
    }

    /// Returns the certificate directory for `host`. Hosts come from validated references and
    /// contain no slash.
    fn certs_dir(&self, host: &str) -> Option<PathBuf> {
        Some(self.certs_dir.as_ref()?.join(host))
    }
}

/// Returns the sorted paths in `dir` with the extension `kind`. A missing directory counts as
/// empty.
fn files_in(dir: &Path, kind: &str) -> std::io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == kind) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the API host for a registry name. They differ only for Docker Hub.
pub(super) fn address(host: &str) -> &str {
    if host == "docker.io" { "registry-1.docker.io" } else { host }
}

/// Returns whether `host` is a loopback address. Such registries may use plain HTTP, as in Docker.
pub(super) fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    };
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_loopback() {
        for host in ["localhost", "localhost:5000", "127.0.0.1:5000", "127.9.9.9", "[::1]:80"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["docker.io", "localhost.example.com", "10.0.0.1", "[fd00::1]:80", "127.a.b"] {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
