//! Connects standalone containers to networks and disconnects them, including while they run.

use std::sync::Arc;

use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{ContainerNetwork, ContainerRecord, NetworkAttachment};

use super::network_attachment::{Attachment, check, cluster_networks, is_local, networks};
use super::{StandaloneContainer, StandaloneContainers, StandaloneError};
use crate::container;

impl StandaloneContainers {
    /// Connects a container to another network. Takes effect immediately if it is running.
    /// Otherwise, as in Docker, it replaces any earlier settings for that network.
    pub(crate) async fn connect(
        &self,
        container: &Arc<StandaloneContainer>,
        wanted: ContainerNetwork,
    ) -> Result<(), StandaloneError> {
        let _busy = container.lock_lifecycle().await;
        let mut config = container.record().config.unwrap_or_default();
        let mode = config.spec.get_or_insert_default().network_mode.clone();

        if NamespaceMode::parse(&wanted.network).replaces_networks() {
            return check_mode_unchanged(container, &wanted.network);
        }
        if matches!(NamespaceMode::parse(&mode), NamespaceMode::Host | NamespaceMode::Container(_))
        {
            return Err(StandaloneError::Invalid(format!(
                "container {} uses --network {mode} and cannot be connected to any other network",
                container.name()
            )));
        }

        let before = container.record();
        let mut all = networks(&config);
        match all.iter().position(|network| is_same(network, &wanted)) {
            Some(_) if before.attached => {
                return Err(StandaloneError::Conflict(format!(
                    "endpoint with name {} already exists in network {}",
                    container.name(),
                    wanted.network
                )));
            }
            Some(index) => all[index] = wanted,
            // A stopped container's primary network returns to the first position.
            None if !before.attached && wanted.network == config.primary_network => {
                all.insert(0, wanted);
            }
            None => all.push(wanted),
        }

        config.spec.get_or_insert_default().network_mode.clear();
        config.networks = all;
        check(&config)?;

        let mut after = ContainerRecord { config: Some(config), ..before.clone() };
        after.networks = self.reserve_attachments(&after).await?;
        self.change(container, |record| copy_networks(record, &after));

        let rewired = self.rewire(container, &before).await;
        if rewired.is_err() {
            // Report the original error. If this rollback fails, the managers are updated at the
            // next start.
            let _ = self.release_attachments(container, &before).await;
            self.change(container, |record| copy_networks(record, &before));
            self.apply_network().await;
        }
        self.emit_network_events("connect", &container.record(), Some(&before));
        rewired
    }

    /// Disconnects a container from a network. Takes effect immediately if it is running. If the
    /// managers become unreachable midway, the interface is still removed and the call must be
    /// repeated.
    pub(crate) async fn disconnect(
        &self,
        container: &Arc<StandaloneContainer>,
        name: &str,
    ) -> Result<(), StandaloneError> {
        let _busy = container.lock_lifecycle().await;
        if NamespaceMode::parse(name).replaces_networks() {
            return check_mode_unchanged(container, name);
        }

        let record = container.record();
        let mut after = self.without_network(container, &record, name)?;

        // Remove no interface unless a manager is reachable. Requesting the current attachments
        // again serves only as that test.
        if record.attached
            && let Err(error @ StandaloneError::Failed(_)) =
                self.allocate_attachments(&record).await
        {
            return Err(error);
        }

        after.networks = self.release_attachments(container, &after).await?;
        self.change(container, |record| copy_networks(record, &after));
        self.emit_network_events("disconnect", &record, Some(&after));
        // The container is disconnected even if this fails.
        if let Err(error) = self.rewire(container, &record).await {
            tracing::warn!(container.id = container.id, %error, "cannot update the container's routes; it may have no default route");
        }
        Ok(())
    }

    /// Returns the container's `record` without its connection to the network `name`.
    fn without_network(
        &self,
        container: &StandaloneContainer,
        record: &ContainerRecord,
        name: &str,
    ) -> Result<ContainerRecord, StandaloneError> {
        let mut config = record.config.clone().unwrap_or_default();
        let mut all = networks(&config);
        let requested =
            ContainerNetwork { network: name.to_owned(), ..ContainerNetwork::default() };
        // `name` may be the network's ID or current name, which the configuration need not use.
        let configured_name = cluster_networks(&config).into_iter().zip(&record.networks).find(
            |(network, allocated)| {
                allocated.network_id == name
                    || self.name_of(&allocated.network_id).as_deref() == Some(name)
                    || network.network == name
            },
        );
        let configured_name = configured_name.map(|(network, _)| network.network);

        let count_before = all.len();
        all.retain(|network| {
            !is_same(network, &requested) && configured_name.as_ref() != Some(&network.network)
        });
        if all.len() == count_before {
            // Clients match on both of Docker's wordings.
            let article = if record.attached { "" } else { "the " };
            return Err(StandaloneError::Conflict(format!(
                "container {} is not connected to {article}network {name}",
                container.name()
            )));
        }

        let mode = if all.is_empty() { "none" } else { "" };
        mode.clone_into(&mut config.spec.get_or_insert_default().network_mode);
        let mut after = record.clone();
        if !all.iter().any(is_local) {
            after.address.clear();
        }

        let allocated = cluster_networks(&config).into_iter().zip(record.networks.clone());
        let allocated = allocated.filter(|(network, _)| all.contains(network));
        after.networks = allocated.map(|(_, allocated)| allocated).collect();
        config.networks = all;
        after.config = Some(config);
        Ok(after)
    }

    /// Releases the attachments that are not in `record`. Interfaces are removed first because
    /// their addresses can be reassigned immediately.
    async fn release_attachments(
        &self,
        container: &StandaloneContainer,
        record: &ContainerRecord,
    ) -> Result<Vec<NetworkAttachment>, StandaloneError> {
        let keeps_local_network =
            record.config.iter().flat_map(networks).any(|network| is_local(&network));
        let stays = |id: &str| match id == shoal_network::Network::LOCAL_ID {
            true => keeps_local_network,
            false => record.networks.iter().any(|allocated| allocated.network_id == id),
        };
        let removed = self.node().network.retain_interfaces(&record.id, stays).await;
        removed.map_err(|error| StandaloneError::Failed(error.to_string()))?;
        self.reserve_attachments(&ContainerRecord {
            networks: container.record().networks,
            ..record.clone()
        })
        .await
    }

    /// Returns the ID of a configured network, if this node knows the network.
    pub(crate) fn network_id(&self, wanted: &ContainerNetwork) -> Option<String> {
        if is_local(wanted) {
            return Some(shoal_network::Network::LOCAL_ID.to_owned());
        }
        let cluster = self.node().cluster.borrow();
        let named =
            cluster.network_objects.iter().filter(|network| network.name() == wanted.network);
        // Prefer a local network to a cluster network of the same name.
        named.max_by_key(|network| network.is_local()).map(|network| network.id.clone())
    }

    fn name_of(&self, network: &str) -> Option<String> {
        self.node().cluster.borrow().networks.get(network).map(|network| network.name.clone())
    }

    /// Updates a running container's interfaces to match its record.
    async fn rewire(
        &self,
        container: &Arc<StandaloneContainer>,
        before: &ContainerRecord,
    ) -> Result<(), StandaloneError> {
        if !before.attached {
            return Ok(());
        }
        let attachments = self.resolve_attachments(container).await?;
        self.reattach(container, &active(self.current_attachments(before)), &attachments).await
    }

    /// Moves the default route, ports and DNS of running containers to their remaining networks
    /// when a network is removed with its stack. A container rejoins a network of the same name at
    /// its next start. Never returns.
    pub(crate) async fn watch_networks(self) {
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

            let has_lost_network = move |record: &ContainerRecord| {
                record.attached
                    && record.networks.iter().any(|allocated| gone.contains(&allocated.network_id))
            };
            for container in
                self.all().into_iter().filter(|container| has_lost_network(&container.record()))
            {
                let standalone = self.clone();
                let before = before.clone();
                let has_lost_network = has_lost_network.clone();
                // Use one task per container, because a start may hang.
                shoal_spawn::task(async move {
                    let _busy = container.lock_lifecycle().await;
                    let record = container.record();
                    let old_attachments = active(standalone.attachments_among(&record, &before));
                    let new_attachments = active(standalone.current_attachments(&record));
                    if has_lost_network(&record)
                        && let Err(error) = standalone
                            .reattach(&container, &old_attachments, &new_attachments)
                            .await
                    {
                        tracing::warn!(container.id = container.id, %error, "cannot update the container's routes after a network was removed");
                    }
                });
            }
        }
    }

    /// Reconciles a running container's interfaces, hosts file and resolv.conf.
    async fn reattach(
        &self,
        container: &Arc<StandaloneContainer>,
        before: &[Attachment],
        attachments: &[Attachment],
    ) -> Result<(), StandaloneError> {
        let failed = |error: &dyn std::fmt::Display| StandaloneError::Failed(error.to_string());
        self.require_network().await?;
        let requests = self.interfaces(attachments).await?;

        let runtime = self.node().runtime.clone();
        let id = container.id.clone();
        let netns = container::blocking(move || runtime.network_namespace(&id)).await;
        let netns = netns.map_err(|error| failed(&error))?;
        let spec = container.record().config.unwrap_or_default().spec.unwrap_or_default();
        let attached =
            container::attach(self.node(), &container.id, &spec, &netns.path(), &requests).await;
        attached.map_err(|error| failed(&error))?;

        let sandbox_with = |attachments: &[Attachment]| {
            let networks =
                attachments.iter().map(|attachment| (&attachment.network, attachment.address));
            container::Sandbox::new(container::hostname(&container.id, &spec), networks)
        };
        let before = sandbox_with(before);
        let now = sandbox_with(attachments);
        let node = self.node().clone();
        let id = container.id.clone();
        let renew = move || container::update_etc_files(&node, &id, &spec, &before, &now);
        let renewed = shoal_spawn::blocking(renew).await;
        renewed.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
    }
}

/// Accepts a request to connect or disconnect the container's own network mode, which has no effect.
/// Docker lists `host` and `none` as networks, so clients do that when they recreate a container.
fn check_mode_unchanged(
    container: &StandaloneContainer,
    mode: &str,
) -> Result<(), StandaloneError> {
    let is_own = container.record().config().spec().network_mode == mode;
    let has_no_effect = || mode == "none" || !container.is_up();
    if is_own && has_no_effect() {
        return Ok(());
    }
    Err(StandaloneError::Invalid(format!(
        "container cannot be disconnected from {mode} network or connected to {mode} network; \
         recreate {} with another --network",
        container.name()
    )))
}

fn active(attachments: Vec<(ContainerNetwork, Option<Attachment>)>) -> Vec<Attachment> {
    attachments.into_iter().filter_map(|(_, attachment)| attachment).collect()
}

fn is_same(a: &ContainerNetwork, b: &ContainerNetwork) -> bool {
    a.network == b.network || (is_local(a) && is_local(b))
}

/// Copies only the network settings from `other`. The container may have exited or been renamed
/// since that snapshot.
fn copy_networks(record: &mut ContainerRecord, other: &ContainerRecord) {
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
        let exited = ContainerRecord {
            attached: false,
            address: String::new(),
            state: state(ContainerStatus::Exited),
            ..before.clone()
        };
        let mut record = exited.clone();
        copy_networks(&mut record, &after);
        assert_eq!(record, ContainerRecord { config: after.config, ..exited.clone() });
        copy_networks(&mut record, &before);
        assert_eq!(record, exited);
    }
}
