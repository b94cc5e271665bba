//! The host's firewall, by whichever of its programs is there. Both make the same of a [`View`].

pub(crate) mod coexist;
pub(crate) mod iptables;
pub(crate) mod nft;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::error::NetworkError;
use crate::firewall::iptables::Iptables;
use crate::firewall::nft::Nft;
use crate::model::firewall::View;
use crate::model::name::Names;

/// What rules are made with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FirewallKind {
    /// The program `nft` and its tables.
    #[default]
    Nftables,
    /// The programs `iptables` and `ip6tables`.
    Iptables,
}

impl fmt::Display for FirewallKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Nftables => "nftables",
            Self::Iptables => "iptables",
        })
    }
}

impl FromStr for FirewallKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "nftables" => Ok(Self::Nftables),
            "iptables" => Ok(Self::Iptables),
            _ => Err(format!("unknown firewall {text:?}: nftables or iptables")),
        }
    }
}

pub(crate) enum Firewall {
    Nft(Nft),
    Iptables(Iptables),
}

/// The other kind of firewall, where an engine before this one has used that. Its rules hold the containers that run
/// until this one's do.
pub(crate) struct Former {
    firewall: Firewall,
    /// Names the kinds that there may be rules of.
    file: PathBuf,
    now: FirewallKind,
}

impl Former {
    /// Takes its rules away.
    pub(crate) async fn clear(mut self) {
        let cleared = self.firewall.clear().await.and_then(|()| {
            fs::write(&self.file, self.now.to_string()).map_err(NetworkError::io(&self.file))
        });
        if let Err(error) = cleared {
            tracing::warn!(%error, "rules of {} may be left", self.firewall.kind());
        }
    }
}

impl Firewall {
    /// The one asked for, or the first that there is. Rules of an engine before this one stay as they are.
    ///
    /// # Errors
    /// It is not there, or none is.
    pub(crate) async fn find(
        names: &Names,
        wanted: Option<FirewallKind>,
        state_dir: &Path,
    ) -> Result<(Self, Option<Former>), NetworkError> {
        let found = Self::open(names, wanted).await?;
        let (file, now) = (state_dir.join("firewall"), found.kind());
        let known = fs::read_to_string(&file).unwrap_or_default();
        let mut kinds = known.split_whitespace().filter_map(|kind| kind.parse().ok());
        let mut former = None;
        if let Some(before) = kinds.find(|kind: &FirewallKind| *kind != now) {
            match Self::open(names, Some(before)).await {
                Ok(firewall) => former = Some(Former { firewall, file: file.clone(), now }),
                Err(error) => tracing::warn!(%error, "rules of {before} may be left"),
            }
        }
        let other = former.as_ref().map(|former| format!(" {}", former.firewall.kind()));
        let kinds = format!("{now}{}", other.unwrap_or_default());
        fs::write(&file, kinds).map_err(NetworkError::io(&file))?;
        Ok((found, former))
    }

    async fn open(names: &Names, wanted: Option<FirewallKind>) -> Result<Self, NetworkError> {
        let nft = async || Ok(Self::Nft(Nft::open(names.clone()).await?));
        let iptables = async || Ok(Self::Iptables(Iptables::open(names.clone()).await?));
        match wanted {
            Some(FirewallKind::Nftables) => nft().await,
            Some(FirewallKind::Iptables) => iptables().await,
            None => match nft().await {
                Err(error) => iptables().await.map_err(|other: NetworkError| {
                    NetworkError::NoFirewall(error.to_string(), other.to_string())
                }),
                found => found,
            },
        }
    }

    pub(crate) fn kind(&self) -> FirewallKind {
        match self {
            Self::Nft(_) => FirewallKind::Nftables,
            Self::Iptables(_) => FirewallKind::Iptables,
        }
    }

    /// Whether it can have rules of IPv6.
    pub(crate) fn has_ipv6(&self) -> bool {
        match self {
            Self::Nft(_) => true,
            Self::Iptables(iptables) => iptables.has_ipv6(),
        }
    }

    /// Puts the rules in force; nothing happens when they are already.
    ///
    /// # Errors
    /// The kernel refuses; what was in force stays.
    pub(crate) async fn apply(&mut self, views: &[View]) -> Result<(), NetworkError> {
        match self {
            Self::Nft(nft) => nft.apply(views).await,
            Self::Iptables(iptables) => iptables.apply(views).await,
        }
    }

    /// Takes all rules away, also those of an engine before this one.
    ///
    /// # Errors
    /// The kernel refuses.
    pub(crate) async fn clear(&mut self) -> Result<(), NetworkError> {
        match self {
            Self::Nft(nft) => nft.clear().await,
            Self::Iptables(iptables) => iptables.clear().await,
        }
    }

    /// Looks whether somebody else has changed the rules, and makes them anew then; whether it was so.
    ///
    /// # Errors
    /// They are changed and stay so.
    pub(crate) async fn restore(&mut self) -> Result<bool, NetworkError> {
        match self {
            Self::Nft(nft) => nft.restore().await,
            Self::Iptables(iptables) => iptables.restore().await,
        }
    }
}
