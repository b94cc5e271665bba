//! Connects standalone containers to networks and disconnects them, including while they run.

use std::sync::Arc;

use shoal_proto::v1::{ContainerNetwork, ContainerRecord, NetworkAttachment};

use super::attachment::{Attached, check, is_own, networks, of_cluster};
use super::{Single, SingleError, Singles};
use crate::engine::container;

impl Singles {
    /// Connects a container to another network. Takes effect immediately if it is running.
    pub(crate) async fn connect(
        &self,
        single: &Arc<Single>,
        wanted: ContainerNetwork,
    ) -> Result<(), SingleError> {
        let _busy = single.between_starts().await;
        let mut config = single.record().config.unwrap_or_default();
        let mode = config.spec.get_or_insert_default().network_mode.clone();
        if mode == "host" || mode.starts_with("container:") {
            return Err(SingleError::Conflict(format!(
                "container {} uses --network {mode} and cannot be connected to other networks",
                single.name()
            )));
        }
        let mut all = networks(&config);
        if all.iter().any(|one| is_same(one, &wanted)) {
            return Err(SingleError::Conflict(format!(
                "container {} is already connected to network {}",
                single.name(),
                wanted.network
            )));
        }
        all.push(wanted);
        config.spec.get_or_insert_default().network_mode.clear();
        config.networks = all;
        check(&config)?;
        let before = single.record();
        let mut after = ContainerRecord { config: Some(config), ..before.clone() };
        after.networks = self.place(&after).await?;
        self.change(single, |record| move_to(record, &after));
        let rewired = self.rewire(single, &before).await;
        if rewired.is_err() {
            // Report the original error. If this rollback fails, the managers are updated at the
            // next start.
            let _ = self.leave_others(single, &before).await;
            self.change(single, |record| move_to(record, &before));
            self.apply_network().await;
        }
        rewired
    }

    /// Disconnects a container from a network. Takes effect immediately if it is running. If the
    /// managers become unreachable midway, the interface is still removed and the call must be
    /// repeated.
    pub(crate) async fn disconnect(
        &self,
        single: &Arc<Single>,
        name: &str,
    ) -> Result<(), SingleError> {
        let _busy = single.between_starts().await;
        let record = single.record();
        let mut config = record.config.clone().unwrap_or_default();
        let mut all = networks(&config);
        let given = ContainerNetwork { network: name.to_owned(), ..ContainerNetwork::default() };
        let by_id = of_cluster(&config).into_iter().zip(&record.networks).find(|(one, held)| {
            held.network_id == name
                || self.name_of(&held.network_id).as_deref() == Some(name)
                || one.network == name
        });
        let by_id = by_id.map(|(one, _)| one.network);
        let before = all.len();
        all.retain(|one| !is_same(one, &given) && by_id.as_ref() != Some(&one.network));
        if all.len() == before {
            return Err(SingleError::Conflict(format!(
                "container {} is not on network {name}",
                single.name()
            )));
        }
        let mode = if all.is_empty() { "none" } else { "" };
        mode.clone_into(&mut config.spec.get_or_insert_default().network_mode);
        let mut after = record.clone();
        if !all.iter().any(is_own) {
            after.address.clear();
        }
        let held = of_cluster(&config).into_iter().zip(record.networks.clone());
        let held = held.filter(|(one, _)| all.contains(one));
        after.networks = held.map(|(_, held)| held).collect();
        config.networks = all;
        after.config = Some(config);
        // Change nothing unless a manager is reachable.
        if let Err(error @ SingleError::Failed(_)) = self.place(&record).await {
            return Err(error);
        }
        after.networks = self.leave_others(single, &after).await?;
        self.change(single, |record| move_to(record, &after));
        // The container is disconnected even if this fails.
        if let Err(error) = self.rewire(single, &record).await {
            tracing::warn!(container.id = single.id, %error, "cannot update the container's routes; it may have no default route");
        }
        Ok(())
    }

    /// Releases the attachments that are not in `record`. Interfaces are removed first because
    /// their addresses can be reassigned immediately.
    async fn leave_others(
        &self,
        single: &Single,
        record: &ContainerRecord,
    ) -> Result<Vec<NetworkAttachment>, SingleError> {
        let has_own = record.config.iter().flat_map(networks).any(|one| is_own(&one));
        let stays = |id: &str| match id == shoal_network::Network::OWN {
            true => has_own,
            false => record.networks.iter().any(|held| held.network_id == id),
        };
        let cut = self.node().network.keep_interfaces(&record.id, stays).await;
        cut.map_err(|error| SingleError::Failed(error.to_string()))?;
        self.place(&ContainerRecord { networks: single.record().networks, ..record.clone() }).await
    }

    fn name_of(&self, network: &str) -> Option<String> {
        self.node().cluster.borrow().networks.get(network).map(|network| network.name.clone())
    }

    /// Updates a running container's interfaces to match its record.
    async fn rewire(
        &self,
        single: &Arc<Single>,
        before: &ContainerRecord,
    ) -> Result<(), SingleError> {
        if !before.attached {
            return Ok(());
        }
        let places = self.places(single).await?;
        self.attach_anew(single, &in_force(self.shown_places(before)), &places).await
    }

    /// Moves the default route, ports and DNS of running containers to their remaining networks
    /// when a network is removed with its stack. A container rejoins a network of the same name at
    /// its next start. Never returns.
    pub(crate) async fn follow_networks(self) {
        let mut cluster = self.node().cluster.subscribe();
        let mut known = cluster.borrow_and_update().networks.clone();
        while cluster.changed().await.is_ok() {
            let before =
                std::mem::replace(&mut known, cluster.borrow_and_update().networks.clone());
            let gone = before.keys().filter(|id| !known.contains_key(*id));
            let gone: Vec<String> = gone.cloned().collect();
            if gone.is_empty() {
                continue;
            }
            let has_lost = move |record: &ContainerRecord| {
                record.attached
                    && record.networks.iter().any(|held| gone.contains(&held.network_id))
            };
            for single in self.all().into_iter().filter(|single| has_lost(&single.record())) {
                let (singles, before, has_lost) = (self.clone(), before.clone(), has_lost.clone());
                // Use one task per container, because a start may hang.
                tokio::spawn(async move {
                    let _busy = single.between_starts().await;
                    let record = single.record();
                    let had = in_force(singles.places_among(&record, &before));
                    let has = in_force(singles.shown_places(&record));
                    if has_lost(&record)
                        && let Err(error) = singles.attach_anew(&single, &had, &has).await
                    {
                        tracing::warn!(container.id = single.id, %error, "cannot update the container's routes after a network was removed");
                    }
                });
            }
        }
    }

    /// Reconciles a running container's interfaces, hosts file and resolv.conf.
    async fn attach_anew(
        &self,
        single: &Arc<Single>,
        before: &[Attached],
        places: &[Attached],
    ) -> Result<(), SingleError> {
        let failed = |error: &dyn std::fmt::Display| SingleError::Failed(error.to_string());
        self.require_network().await?;
        let requests = self.interfaces(places).await?;
        let (runtime, id) = (self.node().runtime.clone(), single.id.clone());
        let netns = container::blocking(move || runtime.network_namespace(&id)).await;
        let netns = netns.map_err(|error| failed(&error))?;
        let spec = single.record().config.unwrap_or_default().spec.unwrap_or_default();
        let attached =
            container::attach(self.node(), &single.id, &spec, &netns.path(), &requests).await;
        attached.map_err(|error| failed(&error))?;
        let of = |places: &[Attached]| {
            let networks = places.iter().map(|place| (&place.network, place.address));
            container::Place::on(container::hostname(&single.id, &spec), networks)
        };
        let (before, now) = (of(before), of(places));
        let (node, id) = (self.node().clone(), single.id.clone());
        let renew = move || container::renew_files(&node, &id, &spec, &before, &now);
        let renewed = tokio::task::spawn_blocking(renew).await;
        renewed.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
    }
}

fn in_force(places: Vec<(ContainerNetwork, Option<Attached>)>) -> Vec<Attached> {
    places.into_iter().filter_map(|(_, place)| place).collect()
}

fn is_same(a: &ContainerNetwork, b: &ContainerNetwork) -> bool {
    a.network == b.network || (is_own(a) && is_own(b))
}

/// Copies only the network settings from `other`. The container may have exited or been renamed
/// since that snapshot.
fn move_to(record: &mut ContainerRecord, other: &ContainerRecord) {
    let wanted = other.config.clone().unwrap_or_default();
    let config = record.config.get_or_insert_default();
    config.networks = wanted.networks;
    let mode = wanted.spec.unwrap_or_default().network_mode;
    config.spec.get_or_insert_default().network_mode = mode;
    record.networks.clone_from(&other.networks);
    match record.attached {
        true => record.address.clone_from(&other.address),
        false => record.address.clear(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerConfig, ContainerSpec, ContainerStateInfo, ContainerStatus};

    use super::*;

    #[test]
    fn network_change_preserves_concurrent_exit() {
        let on = |networks: &[&str]| ContainerConfig {
            spec: Some(ContainerSpec::default()),
            networks: networks
                .iter()
                .map(|name| ContainerNetwork { network: (*name).to_owned(), ..Default::default() })
                .collect(),
            ..ContainerConfig::default()
        };
        let state = |status: ContainerStatus| {
            Some(ContainerStateInfo { status: status.into(), ..ContainerStateInfo::default() })
        };
        let before = ContainerRecord {
            config: Some(on(&["bridge"])),
            attached: true,
            address: "10.1.0.2".to_owned(),
            state: state(ContainerStatus::Running),
            ..ContainerRecord::default()
        };
        let after = ContainerRecord { config: Some(on(&["bridge", "app"])), ..before.clone() };
        let ended = ContainerRecord {
            attached: false,
            address: String::new(),
            state: state(ContainerStatus::Exited),
            ..before.clone()
        };
        let mut record = ended.clone();
        move_to(&mut record, &after);
        assert_eq!(record, ContainerRecord { config: after.config, ..ended.clone() });
        move_to(&mut record, &before);
        assert_eq!(record, ended);
    }
}
