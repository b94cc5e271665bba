//! What an operator says about registries.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_proto::spec::image_name::CLUSTER;

use super::{Mirror, RegistryError};
use crate::oci::signature_policy::Signers;

/// How registries are reached.
#[derive(Debug, Clone)]
pub struct RegistryConfig {
    /// By host and, if it isn't the usual one, port, as in image names: `registry.lan:5000`.
    pub hosts: BTreeMap<String, HostConfig>,
    /// A folder with a folder for each registry (`registry.lan:5000/ca.crt`), as Docker's
    /// `/etc/docker/certs.d`. Every `*.crt` in it is trusted for that registry; `NAME.cert` and `NAME.key`
    /// are this node's own certificate there.
    pub certs_dir: Option<PathBuf>,
    /// The socket of the cluster's own registry on this node, which images' names call `cluster`.
    pub socket: Option<PathBuf>,
    /// Whose signatures images need.
    pub signers: Signers,
    /// Layers that are downloaded at once.
    pub max_downloads: usize,
}

/// How one registry is reached.
#[derive(Debug, Clone, Default)]
pub struct HostConfig {
    /// Talk plain HTTP to it.
    pub plain_http: bool,
    /// Files of PEM certificates to trust besides the system's and those in `certs_dir`.
    pub ca_files: Vec<PathBuf>,
    /// What this node shows of itself, where the registry wants to see that.
    pub certificate: Option<ClientCertificate>,
    /// Who is asked for its images first, in that order.
    pub mirrors: Vec<Mirror>,
}

/// Files of PEM: a certificate, with those that lead to its authority, and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ClientCertificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The files that a connection's TLS rests on.
#[derive(Debug, Clone, Default)]
pub(super) struct Trust {
    pub(super) authorities: Vec<PathBuf>,
    pub(super) own: Option<ClientCertificate>,
}

impl Trust {
    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.own.iter().flat_map(|own| [&own.certificate, &own.key]);
        self.authorities.iter().chain(own)
    }
}

impl Default for RegistryConfig {
    /// No hosts, no folder, no signatures, three downloads at once as in Docker.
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

    /// Whether the operator has said something of it.
    pub(super) fn knows(&self, host: &str) -> bool {
        let mut mirrors = self.hosts.values().flat_map(|one| &one.mirrors);
        self.hosts.contains_key(host) || mirrors.any(|mirror| mirror.host() == host)
    }

    /// Where a registry is reached that has no address.
    pub(super) fn socket(&self, host: &str) -> Option<&Path> {
        self.socket.as_deref().filter(|_| host == CLUSTER)
    }

    /// The certificate files for a host, in a stable order. Reads a folder.
    pub(super) fn trust(&self, host: &str) -> Result<Trust, RegistryError> {
        let HostConfig { ca_files, certificate, .. } = self.host(host);
        let mut trust = Trust { authorities: ca_files, own: certificate };
        if let Some(folder) = self.certs_folder(host) {
            let wrong = |source: std::io::Error| RegistryError::CaFile {
                path: folder.clone(),
                reason: source.to_string(),
            };
            trust.authorities.extend(files_in(&folder, "crt").map_err(wrong)?);
            let own = files_in(&folder, "cert").map_err(wrong)?.into_iter().next();
            let own = own.map(|certificate| ClientCertificate {
                key: certificate.with_extension("key"),
                certificate,
            });
            trust.own = trust.own.or(own);
        }
        Ok(trust)
    }

    /// Where a certificate for a host belongs, for messages.
    pub(super) fn ca_place(&self, host: &str) -> Option<PathBuf> {
        Some(self.certs_folder(host)?.join("ca.crt"))
    }

    /// Hosts come from checked image names and hold no slash.
    fn certs_folder(&self, host: &str) -> Option<PathBuf> {
        Some(self.certs_dir.as_ref()?.join(host))
    }
}

fn files_in(folder: &Path, kind: &str) -> std::io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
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

/// The address that requests for a registry's name go to: Docker Hub's differs from its name.
pub(super) fn address(host: &str) -> &str {
    if host == "docker.io" { "registry-1.docker.io" } else { host }
}

/// Is the host this machine itself? Such registries may talk plain HTTP, as in Docker.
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
