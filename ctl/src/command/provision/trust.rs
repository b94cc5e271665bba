//! Decides whether the checksums of a release are genuine. `packaging/get-shoal.sh` has the same rules.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use shoal_proto::public_key::PublicKey;

use crate::host::contexts::config_dir;

/// The file in which the install script saves the key, in a configuration directory.
const KEY_FILE: &str = "release-key.pem";
const NODE_CONFIG_DIR: &str = "/etc/shoal";
/// The key of the release that this program belongs to, if that release is signed.
const OWN_KEY: Option<&str> = option_env!("SHOAL_RELEASE_PUBLIC_KEY");

/// The flags that say which releases may be installed.
#[derive(Debug, Args)]
pub(crate) struct TrustOptions {
    /// Require packages that this public key has signed, or "none" for a local build [default: the key that get-shoal.sh has saved, or the key of this ctl's release]
    #[arg(long, value_name = "FILE", env = "SHOAL_RELEASE_KEY", hide_env_values = true)]
    release_key: Option<PathBuf>,
    /// Without a release key, accept an http:// URL, although anyone on the network can replace its packages
    #[arg(long)]
    allow_http: bool,
}

/// The reason why a package may not be genuine.
#[derive(Debug, thiserror::Error)]
pub(super) enum Untrusted {
    #[error("the checksum of {0} does not match SHA256SUMS; nothing was installed")]
    Checksum(String),
    #[error(
        "{key} requires a signed release, but {cause}; nothing was installed. For a local build, \
         pass --release-key none"
    )]
    Unsigned { key: String, cause: String },
    #[error(
        "the signature of SHA256SUMS does not match {0}, so the release was modified or has another \
         publisher; nothing was installed"
    )]
    Signature(String),
    #[error(
        "anyone on the network can replace the packages at {0}; use https://, --release-key FILE or \
         --allow-http"
    )]
    PlainHttp(String),
}

/// The means of authenticating a release.
pub(crate) enum Trust {
    /// A signature by the publisher's key. `name` identifies the key in errors.
    Key { key: PublicKey, name: String },
    /// Only the release's location.
    Location { allow_http: bool },
}

impl TrustOptions {
    /// Reads the release key, if one is known. An unusable key is an error.
    pub(super) fn load(&self) -> anyhow::Result<Trust> {
        let without_key = Trust::Location { allow_http: self.allow_http };
        match (self.release_key.clone().or_else(saved_key), OWN_KEY) {
            (Some(file), _) if file == Path::new("none") => Ok(without_key),
            (Some(file), _) => {
                let name = format!("the release key {}", file.display());
                let pem = fs::read(&file).with_context(|| format!("cannot read {name}"))?;
                Trust::from_key(&pem, name)
            }
            (None, Some(pem)) => Trust::from_key(pem.as_bytes(), "ctl's release key".to_owned()),
            (None, None) => Ok(without_key),
        }
    }
}

fn saved_key() -> Option<PathBuf> {
    let directories = config_dir().ok().into_iter().chain([PathBuf::from(NODE_CONFIG_DIR)]);
    directories.map(|dir| dir.join(KEY_FILE)).find(|file| file.exists())
}

impl Trust {
    pub(super) fn from_key(pem: &[u8], name: String) -> anyhow::Result<Self> {
        let key = PublicKey::read(pem).ok();
        let key = key.with_context(|| format!("{name} is not a P-256 public key in PEM format"))?;
        Ok(Self::Key { key, name })
    }

    /// Checks that packages may be downloaded from `url`.
    pub(super) fn check_url(&self, url: &str) -> Result<(), Untrusted> {
        match self {
            Self::Location { allow_http: false } if !url.starts_with("https://") => {
                Err(Untrusted::PlainHttp(url.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Checks the signature of `checksums`. Calls `read_signature` only if a key is known.
    pub(super) fn check_signature(
        &self,
        checksums: &[u8],
        read_signature: impl FnOnce() -> anyhow::Result<Vec<u8>>,
    ) -> Result<(), Untrusted> {
        let Self::Key { key, name } = self else { return Ok(()) };
        let signature = read_signature().map_err(|error| Untrusted::Unsigned {
            key: name.clone(),
            cause: format!("ctl {error:#}"),
        })?;

        match key.has_signed(checksums, &signature) {
            true => Ok(()),
            false => Err(Untrusted::Signature(name.clone())),
        }
    }

    /// Checks that the file `package` may be installed without a checksum.
    pub(super) fn check_unlisted(&self, package: &str) -> Result<(), Untrusted> {
        let Self::Key { name, .. } = self else { return Ok(()) };
        let cause = format!("no SHA256SUMS in its directory lists {package}");
        Err(Untrusted::Unsigned { key: name.clone(), cause })
    }
}
