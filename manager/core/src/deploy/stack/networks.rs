//! The step of a deploy that creates and updates the stack's networks.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::NetworkId;
use shoal_proto::v1::NetworkSpec;

use super::StackPass;
use crate::deploy::DeployError;
use crate::deploy::network_mode::mode_of;
use crate::network;
use crate::rules::network_change;
use crate::store::{Network, Store};

/// IDs of networks, by compose file key.
pub(super) type NetworkIds = BTreeMap<String, NetworkId>;

impl StackPass<'_, '_, '_> {
    /// Creates or updates the stack's networks, and looks up its external networks.
    pub(super) fn apply_networks(
        &mut self,
        warnings: &mut Vec<String>,
    ) -> Result<NetworkIds, DeployError> {
        let mut ids = NetworkIds::new();
        let mut keys_by_name: BTreeMap<String, &str> = BTreeMap::new();
        let mut to_create = Vec::new();

        for declared in &self.spec.networks {
            let spec = declared.spec.clone().unwrap_or_default();
            if !declared.external
                && let Some(first) = keys_by_name.insert(spec.name.clone(), &declared.key)
            {
                let keys = [first, declared.key.as_str()].map(str::to_owned);
                return Err(DeployError::SameName { kind: "network", name: spec.name, keys });
            }
            network::require_encryption(self.store, &spec, self.changes)?;

            let id = if declared.external {
                external_network(self.store, spec.name)?
            } else {
                Some(self.apply_own_network(spec, &mut to_create, warnings)?)
            };
            ids.extend(id.map(|id| (declared.key.clone(), id)));
        }

        network::create_all(self.store, to_create, self.context, self.changes)?;
        Ok(ids)
    }

    /// Updates a network of the stack, or adds it to `to_create` if it needs new subnets.
    fn apply_own_network(
        &mut self,
        spec: NetworkSpec,
        to_create: &mut Vec<Network>,
        warnings: &mut Vec<String>,
    ) -> Result<NetworkId, DeployError> {
        let Some(network) = self.store.network_by_name(&spec.name) else {
            let id = NetworkId::from_random(self.context.bits());
            to_create.push(Network::new(id, spec, Some(self.stack)));
            return Ok(id);
        };
        if network.stack != Some(self.stack) {
            let stack = self.spec.name.clone();
            return Err(DeployError::NotInStack { kind: "network", name: spec.name, stack });
        }

        if !network_change::needs_recreation(self.store, network, &spec) {
            self.update_network(network, spec);
            return Ok(network.id);
        }

        let users = network_change::foreign_users(self.store, network);
        if !users.is_empty() {
            return Err(DeployError::NetworkInUse { name: spec.name, users });
        }
        warnings.push(format!(
            "recreating network {} with its new settings; all its containers restart",
            spec.name
        ));
        to_create.push(Network { spec: Arc::new(spec), ..(**network).clone() });
        Ok(network.id)
    }

    /// Updates a network's spec. Its subnets are kept, because tasks hold addresses in them.
    fn update_network(&mut self, network: &Network, spec: NetworkSpec) {
        if *network.spec != spec {
            let network = Network { spec: Arc::new(spec), ..network.clone() };
            self.changes.update(self.context, network);
        }
    }
}

/// Returns the ID of an external network, or `None` if `name` stands for a network mode.
fn external_network(store: &Store, name: String) -> Result<Option<NetworkId>, DeployError> {
    match store.network_by_name(&name) {
        Some(network) => Ok(Some(network.id)),
        None if mode_of(store, &name).is_some() => Ok(None),
        None => Err(DeployError::ExternalNetwork { name }),
    }
}
