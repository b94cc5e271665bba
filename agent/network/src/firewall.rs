//! Firewall backend selection. The nftables and iptables backends generate equivalent rules from a
//! [`FirewallModel`].

pub(crate) mod coexist;
#[cfg(test)]
mod golden;
pub(crate) mod iptables;
pub(crate) mod nft;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use shoal_findings::{Finding, HostCheck};

use crate::error::NetworkError;
use crate::firewall::iptables::Iptables;
use crate::firewall::nft::Nft;
use crate::model::desired::Protocol;
use crate::model::firewall::{Family, FirewallModel};
use crate::model::name::InstanceNames;
use crate::model::traffic::{Listener, Purpose, Traffic};

/// A firewall backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FirewallKind {
    /// nftables, through the `nft` binary and netlink.
    #[default]
    Nftables,
    /// iptables, through the `iptables` and `ip6tables` binaries.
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

/// A name that is not a [`FirewallKind`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown firewall {name:?}: expected nftables or iptables")]
pub struct UnknownFirewall {
    name: String,
}

impl FromStr for FirewallKind {
    type Err = UnknownFirewall;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "nftables" => Ok(Self::Nftables),
            "iptables" => Ok(Self::Iptables),
            _ => Err(UnknownFirewall { name: text.to_owned() }),
        }
    }
}

pub(crate) enum Firewall {
    Nft(Nft),
    Iptables(Iptables),
}

/// A different backend used by a previous run. Its rules isolate running containers until the new
/// rules are applied.
pub(crate) struct PreviousBackend {
    firewall: Firewall,
    /// State file that lists the backends that may have rules installed.
    file: PathBuf,
    /// The backend that replaces `firewall`.
    current: FirewallKind,
}

impl PreviousBackend {
    /// Removes the previous backend's rules.
    pub(crate) async fn clear(mut self) {
        let cleared = self.firewall.clear().await.and_then(|()| {
            fs::write(&self.file, self.current.to_string()).map_err(NetworkError::io(&self.file))
        });
        if let Err(error) = cleared {
            report_old_rules(self.firewall.kind(), &error);
        }
    }
}

fn report_old_rules(kind: FirewallKind, error: &NetworkError) {
    let problem =
        format!("cannot remove Shoal's old {kind} rules, which may misroute traffic: {error}");
    shoal_findings::set("old-rules", [HostCheck::Firewall.warning(problem, "reboot the host")]);
}

/// Checks, without an engine and without changing any rule, that a backend is usable and that no
/// other firewall blocks containers or the incoming `ports`.
pub async fn check_firewall(
    choice: Option<FirewallKind>,
    ports: &[(Protocol, u16)],
) -> Vec<Finding> {
    let names = InstanceNames::new("");
    let listeners =
        ports.iter().map(|(protocol, port)| Listener::new(Purpose::Agent, *protocol, *port));
    let traffic = Traffic {
        families: vec![Family::V4],
        listeners: listeners.collect(),
        ..Traffic::default()
    };

    let mut findings = coexist::preview(&names, &traffic).await;
    if let Err(error) = Firewall::choose(&names, choice).await {
        let fix = match choice {
            None => "install or upgrade the package nftables or iptables",
            Some(_) => {
                "remove the agent's `firewall` setting, so that it uses any backend that works"
            }
        };
        findings.push(HostCheck::Firewall.error(error.to_string(), fix));
    }
    findings
}

impl Firewall {
    /// Opens the requested backend, or the first one available, without changing existing rules.
    /// Also returns the previous backend if it differs.
    ///
    /// # Errors
    ///
    /// Returns an error if no suitable backend is available.
    pub(crate) async fn find(
        names: &InstanceNames,
        wanted: Option<FirewallKind>,
        state_dir: &Path,
    ) -> Result<(Self, Option<PreviousBackend>), NetworkError> {
        let found = Self::choose(names, wanted).await?;
        let file = state_dir.join("firewall");
        let current = found.kind();
        let known = fs::read_to_string(&file).unwrap_or_default();
        let mut kinds = known.split_whitespace().filter_map(|kind| kind.parse().ok());

        let mut previous = None;
        if let Some(before) = kinds.find(|kind: &FirewallKind| *kind != current) {
            match Self::open(names, before).await {
                Ok(firewall) => {
                    previous = Some(PreviousBackend { firewall, file: file.clone(), current })
                }
                Err(error) => report_old_rules(before, &error),
            }
        }

        // List both backends until the previous rules are removed, in case the agent restarts.
        let other = previous.as_ref().map(|previous| format!(" {}", previous.firewall.kind()));
        let kinds = format!("{current}{}", other.unwrap_or_default());
        fs::write(&file, kinds).map_err(NetworkError::io(&file))?;
        Ok((found, previous))
    }

    async fn open(names: &InstanceNames, kind: FirewallKind) -> Result<Self, NetworkError> {
        Ok(match kind {
            FirewallKind::Nftables => Self::Nft(Nft::open(names.clone()).await?),
            FirewallKind::Iptables => Self::Iptables(Iptables::open(names.clone()).await?),
        })
    }

    /// Opens the requested backend, or the first one that can load the engine's rules.
    async fn choose(
        names: &InstanceNames,
        wanted: Option<FirewallKind>,
    ) -> Result<Self, NetworkError> {
        let nft = async || {
            let (version, opened) =
                tokio::join!(nft::check_version(), Self::open(names, FirewallKind::Nftables));
            version.and(opened)
        };
        let iptables = || Self::open(names, FirewallKind::Iptables);

        match wanted {
            Some(FirewallKind::Nftables) => nft().await,
            Some(FirewallKind::Iptables) => iptables().await,
            None => match nft().await {
                Err(error) => {
                    tracing::info!(%error, "falling back to iptables");
                    let neither = |other: NetworkError| {
                        NetworkError::NoFirewall(error.to_string(), other.to_string())
                    };
                    iptables().await.map_err(neither)
                }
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

    /// Returns a connection to nftables that knows the backend's own transactions.
    pub(crate) fn connection(&self) -> nft::Connection {
        match self {
            Self::Nft(nft) => nft.connection(),
            Self::Iptables(_) => nft::Connection::default(),
        }
    }

    /// Returns whether the backend supports IPv6 rules.
    pub(crate) fn has_ipv6(&self) -> bool {
        match self {
            Self::Nft(_) => true,
            Self::Iptables(iptables) => iptables.has_ipv6(),
        }
    }

    /// Applies the rules for `views`, unless they are already applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects the rules. The previous rules are kept.
    pub(crate) async fn apply(&mut self, views: &[FirewallModel]) -> Result<(), NetworkError> {
        match self {
            Self::Nft(nft) => nft.apply(views).await,
            Self::Iptables(iptables) => iptables.apply(views).await,
        }
    }

    /// Removes all of the engine's rules, including those from previous runs.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects the change.
    pub(crate) async fn clear(&mut self) -> Result<(), NetworkError> {
        match self {
            Self::Nft(nft) => nft.clear().await,
            Self::Iptables(iptables) => iptables.clear().await,
        }
    }

    /// Reapplies the rules if they were modified externally, and returns whether they were.
    /// `prepare` runs first, and only if the rules need to be restored.
    ///
    /// # Errors
    ///
    /// Returns an error if the rules cannot be restored.
    pub(crate) async fn restore(
        &mut self,
        prepare: impl Future<Output = ()>,
    ) -> Result<bool, NetworkError> {
        match self {
            Self::Nft(nft) => nft.restore(prepare).await,
            Self::Iptables(iptables) => iptables.restore(prepare).await,
        }
    }
}
