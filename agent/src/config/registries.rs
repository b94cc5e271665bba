//! Builds the registry client configuration from the agent's settings.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use shoal_image::{ClientCertificate, HostConfig, MirrorError, PublicKey, RegistryConfig, Scope};

use super::{Config, Registry, hosts_toml};

impl Config {
    /// Returns the registry client configuration. `socket` is the local socket of the cluster
    /// registry.
    ///
    /// # Errors
    ///
    /// Returns an error if a setting is invalid or a key file is unreadable.
    pub(crate) fn registry_config(&self, socket: PathBuf) -> anyhow::Result<RegistryConfig> {
        let mut hosts = hosts_toml::read(&self.certs_dir)?;
        for (name, registry) in &self.registries {
            let host = host(registry).with_context(|| format!("registries.{name:?}"))?;
            hosts.insert(name.clone(), host);
        }
        Ok(RegistryConfig {
            hosts,
            certs_dir: Some(self.certs_dir.clone()),
            socket: Some(socket),
            signers: self.signatures.iter().map(signer).collect::<anyhow::Result<_>>()?,
            ..RegistryConfig::default()
        })
    }
}

fn host(registry: &Registry) -> anyhow::Result<HostConfig> {
    let certificate = match (&registry.cert, &registry.key) {
        (Some(certificate), Some(key)) => {
            Some(ClientCertificate { certificate: certificate.clone(), key: key.clone() })
        }
        (None, None) => None,
        _ => bail!("cert and key must be set together"),
    };
    let mirrors = registry.mirrors.iter().map(|mirror| mirror.parse());
    Ok(HostConfig {
        plain_http: registry.http,
        ca_files: registry.ca.iter().cloned().collect(),
        certificate,
        mirrors: mirrors.collect::<Result<_, MirrorError>>()?,
    })
}

fn signer((scope, keys): (&String, &Vec<PathBuf>)) -> anyhow::Result<(Scope, Vec<PublicKey>)> {
    let read = |path: &PathBuf| {
        let text =
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        PublicKey::read(&text).with_context(|| path.display().to_string())
    };
    let keys = keys.iter().map(read).collect::<anyhow::Result<_>>();
    let keys = keys.with_context(|| format!("signatures.{scope:?}"))?;
    let scope = scope.parse().with_context(|| format!("signatures.{scope:?}"))?;
    Ok((scope, keys))
}
