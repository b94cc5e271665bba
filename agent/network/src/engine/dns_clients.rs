//! Tracks the containers whose upstream DNS queries are sent from their own network namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Engine;
use super::persisted_state::Persisted;
use crate::endpoint::interface_state;
use crate::error::NetworkError;
use crate::proxy::{Acknowledgement, NamespaceSockets};

/// The registered containers.
pub(super) struct DnsClients {
    containers: Persisted<BTreeSet<String>>,
    sockets: BTreeMap<String, NamespaceSockets>,
}

impl DnsClients {
    pub(super) fn open(file: PathBuf) -> Self {
        Self { containers: Persisted::open(file), sockets: BTreeMap::new() }
    }
}

impl Engine {
    /// Sends an attached container's upstream DNS queries from its namespace `netns` until it is
    /// detached. Call this before starting a process that can change the routes there.
    ///
    /// # Errors
    ///
    /// Returns an error if the sockets cannot be opened or the proxy does not confirm the change.
    pub async fn register_dns_client(
        &self,
        container: &str,
        netns: &Path,
    ) -> Result<(), NetworkError> {
        let mut clients = self.shared.dns_clients.lock().await;
        let is_detaching = self.shared.detaching.lock().await.contains_key(container);
        if is_detaching || !self.state_file(container).exists() {
            return Ok(());
        }
        let sockets = NamespaceSockets::open(netns).await.map_err(NetworkError::io(netns))?;
        clients.sockets.insert(container.to_owned(), sockets);
        let mut containers = clients.containers.get().clone();
        containers.insert(container.to_owned());
        clients.containers.set(containers);
        let acknowledgement = self.publish_dns_client(&clients, container).await?;
        drop(clients);
        acknowledgement.required().await
    }

    /// Returns the registered containers. After a restart, their upstream queries fail until they
    /// are registered again.
    pub async fn dns_clients(&self) -> BTreeSet<String> {
        self.shared.dns_clients.lock().await.containers.get().clone()
    }

    /// Sends a container's recorded addresses to the proxy, if the container is registered.
    pub(super) async fn update_dns_client(&self, container: &str) -> Result<(), NetworkError> {
        let clients = self.shared.dns_clients.lock().await;
        if !clients.containers.get().contains(container) {
            return Ok(());
        }
        let acknowledgement = self.publish_dns_client(&clients, container).await?;
        drop(clients);
        acknowledgement.required().await
    }

    /// Closes a container's sockets, if it is registered.
    pub(super) async fn remove_dns_client(&self, container: &str) {
        let mut clients = self.shared.dns_clients.lock().await;
        let mut containers = clients.containers.get().clone();
        if !containers.remove(container) {
            return;
        }
        clients.containers.set(containers);
        clients.sockets.remove(container);
        let acknowledgement = self.shared.proxy.lock().await.set_dns_client(container, None);
        drop(clients);
        acknowledgement.received().await;
    }

    async fn publish_dns_client(
        &self,
        clients: &DnsClients,
        container: &str,
    ) -> Result<Acknowledgement, NetworkError> {
        let path = self.state_file(container);
        let interfaces = match fs::read_to_string(&path) {
            Ok(text) => interface_state::parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(NetworkError::Io { path, source }),
        };
        let addresses: Vec<_> =
            interfaces.into_iter().flat_map(|interface| interface.addresses).collect();
        let sockets = clients.sockets.get(container).cloned().unwrap_or_default();
        let client = (!addresses.is_empty()).then_some((addresses, sockets));
        Ok(self.shared.proxy.lock().await.set_dns_client(container, client))
    }
}
