//! Reverts the engine's changes to the host, without disconnecting other programs.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use super::{Engine, Shared, SwitchState};
use crate::error::NetworkError;
use crate::firewall::coexist;
use crate::kernel::{link, sysctl, sysctl_config};
use crate::model::conntrack_marks::Marks;
use crate::model::desired::Desired;
use crate::model::firewall::{Family, FirewallModel, FirewallModels, HostState};

/// IP forwarding that the engine enabled and did not disable. Displayed as a note for the operator.
#[derive(Debug)]
pub struct KeptForwarding {
    reason: String,
    families: Vec<Family>,
}

impl fmt::Display for KeptForwarding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.families.iter().map(|family| sysctl_config::forwarding_keys(*family)[0]);
        write!(
            f,
            "IP forwarding stays enabled, because {}. Unless a firewall prevents it, this host now \
             routes packets for other machines. If nothing needs forwarding, run \"sysctl -w {}=0\"",
            self.reason,
            Vec::from_iter(keys).join("=0 ")
        )
    }
}

impl Engine {
    /// Reverts all changes to the host's network. The node must have no containers. IP
    /// forwarding stays enabled if another program may rely on it, which the result reports.
    ///
    /// # Errors
    ///
    /// Returns the first failure, after attempting the remaining cleanup.
    pub async fn remove_all(&self) -> Result<Option<KeptForwarding>, NetworkError> {
        let kept = self.remove().await?;
        sysctl::discard_backups(&self.shared.config.state_dir)?;
        Ok(kept)
    }

    /// Acts like [`Self::remove_all`] for an agent that may start again. If IP forwarding stays
    /// enabled, so do the rules that keep the host from routing for other machines.
    ///
    /// # Errors
    ///
    /// Returns the first failure, after attempting the remaining steps.
    pub async fn close(&self) -> Result<(), NetworkError> {
        let removed = self.remove().await;
        if matches!(removed, Ok(None)) {
            return Ok(());
        }

        // Forwarding may also be enabled after a failure.
        let restricted = self.restrict_kept_forwarding().await;
        removed.and(restricted)
    }

    /// Applies only the rules that keep the host from routing for other machines.
    async fn restrict_kept_forwarding(&self) -> Result<(), NetworkError> {
        let host = HostState {
            has_ipv6: self.shared.has_ipv6_firewall && sysctl::has_ipv6(),
            restricted_devices: self.restricted_devices().await?,
            ..HostState::default()
        };
        let views = FirewallModels::default().update(&Desired::default(), &Marks::default(), &host);
        if views.iter().all(FirewallModel::is_idle) {
            return Ok(());
        }
        self.shared.applied.lock().await.firewall.apply(&views).await
    }

    /// Removes the proxy, interfaces and rules. Returns the forwarding that stays enabled, if any.
    async fn remove(&self) -> Result<Option<KeptForwarding>, NetworkError> {
        let pending = std::mem::take(&mut *self.shared.detaching.lock().await);
        for work in pending.into_values() {
            // The task logs its own errors.
            let _ = work.await;
        }

        let mut applied = self.shared.applied.lock().await;
        self.shared.proxy.lock().await.shutdown().await;
        applied.desired = None;
        self.shared.switch_state.lock().await.set(SwitchState::default());
        self.shared.applied_networks.send_replace(BTreeSet::new());
        applied.has_rules = true;
        applied.is_forwarding = false;
        applied.has_mirrors = false;
        self.shared.guarded_mirrors.lock().clear();

        let Shared { netlink, names, .. } = &*self.shared;
        let overlay = applied.overlay.remove(netlink, &names.overlay()).await;
        let tunnel = applied.tunnel.remove().await;
        self.withdraw().await;
        let table = self.clear_rules(&mut applied).await;
        applied.input_rules.clear().await;
        let devices = self.delete_own_devices().await;
        let forwarding = self.release_forwarding().await;
        let guard = self.ensure_guard(&mut applied).await;

        // Report the first failure only now, so that it does not prevent the later steps.
        table.and(guard).and(overlay).and(tunnel).and(devices).and(forwarding)
    }

    /// Deletes the engine's interfaces. Returns the first failure, after attempting all of them.
    async fn delete_own_devices(&self) -> Result<(), NetworkError> {
        let Shared { netlink, names, .. } = &*self.shared;
        let mut deleted = Ok(());
        for (_, device) in link::devices(netlink).await? {
            if names.is_own(&device) {
                deleted = deleted.and(link::delete(netlink, &device).await);
            }
        }
        deleted
    }

    /// Restores the forwarding settings of each address family that no other program uses.
    async fn release_forwarding(&self) -> Result<Option<KeptForwarding>, NetworkError> {
        let state = &self.shared.config.state_dir;
        let mut kept = None;
        let mut restored = Ok(());
        for family in [Family::V4, Family::V6] {
            if !sysctl::has_enabled_forwarding(state, family) {
                continue;
            }
            match self.reason_to_forward(family).await {
                None => restored = restored.and(sysctl::restore_forwarding(state, family)),
                Some(reason) => {
                    let new = KeptForwarding { reason, families: Vec::new() };
                    kept.get_or_insert(new).families.push(family);
                }
            }
        }
        restored.map(|()| kept)
    }

    /// Returns why another program may have come to rely on forwarding. The kernel does not record
    /// that, so this looks for everything that the engine's rules allowed to be forwarded.
    async fn reason_to_forward(&self, family: Family) -> Option<String> {
        let Shared { names, config, .. } = &*self.shared;
        let added = sysctl::added_devices(&config.state_dir, family);
        if let Some(device) = added.iter().find(|device| !names.is_own(device)) {
            Some(format!("the interface {device} may need it"))
        } else if config.allow_forwarding {
            Some("allow-forwarding is set".to_owned())
        } else if let Some(file) = sysctl_config::enables_forwarding(Path::new("/"), family) {
            Some(format!("{} enables it", file.display()))
        } else {
            coexist::has_nat_rules().await.then(|| "another program has NAT rules".to_owned())
        }
    }
}
