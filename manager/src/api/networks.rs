//! Control API handlers for creating, inspecting and removing networks.

use std::net::IpAddr;

use shoal_core::network::{self, NetworkError};
use shoal_core::rules::lookup;
use shoal_core::store::Store;
use shoal_proto::StatusExt;
use shoal_proto::v1::{
    AllocatedAddress, CreateNetworkRequest, CreateNetworkResponse, ErrorReason, GetNetworkResponse,
    RemoveNetworkRequest, RemoveNetworkResponse,
};
use tonic::Status;

use super::Api;
use super::error::not_found;

pub(crate) fn to_status(error: NetworkError) -> Status {
    let message = error.to_string();
    match error {
        NetworkError::Name { .. } | NetworkError::Field { .. } | NetworkError::Addresses { .. } => {
            Status::invalid_argument(message)
        }
        NetworkError::AlreadyExists { name } => {
            Status::already_exists(message).with_object(ErrorReason::NameInUse, "network", &name)
        }
        NetworkError::InUse { name, .. } => {
            Status::failed_precondition(message).with_object(ErrorReason::InUse, "network", &name)
        }
        NetworkError::OwnedByStack { .. } => Status::failed_precondition(message),
    }
}

/// An allocated address and its holder, ordered by address.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Allocation {
    address: IpAddr,
    holder: String,
    id: String,
    name: String,
}

pub(super) fn get(store: &Store, name: &str) -> Result<GetNetworkResponse, Status> {
    let network = lookup::network(store, name).map_err(not_found)?;

    let vips = store.services().flat_map(|service| {
        // A stable address is listed with the task that uses it.
        let own = service.vips.iter().filter(|vip| vip.network == network.id && !vip.stable);
        own.map(|vip| Allocation {
            address: vip.address,
            holder: format!("service {}", service.spec.name),
            id: service.id.to_string(),
            name: service.spec.name.clone(),
        })
    });

    let tasks = store.tasks().filter(|task| task.holds_resources()).flat_map(|task| {
        let own = task.networks.iter().filter(|held| held.network == network.id);
        own.map(|held| {
            let name = format!("{}.{}", task.service_name, task.slot);
            let address = held.address.addr();
            let id = task.id.to_string();
            Allocation { address, holder: format!("task {name}"), id, name }
        })
    });

    let containers = store.containers().flat_map(|container| {
        let own = container.networks.iter().filter(|held| held.network == network.id);
        own.map(|held| Allocation {
            address: held.address.addr(),
            holder: store.describe_container(container),
            id: container.id.to_string(),
            name: container.name(),
        })
    });

    let mut held: Vec<_> = vips.chain(tasks).chain(containers).collect();
    held.sort();
    let held = held.into_iter().map(|Allocation { address, holder, id, name }| AllocatedAddress {
        address: address.to_string(),
        holder,
        address6: network.ipv6_for(address).map(|second| second.to_string()).unwrap_or_default(),
        id,
        name,
        mac_address: String::new(),
    });
    Ok(GetNetworkResponse { network: Some((&**network).into()), allocated: held.collect() })
}

impl Api {
    pub(super) async fn handle_create_network(
        &self,
        request: CreateNetworkRequest,
    ) -> Result<CreateNetworkResponse, Status> {
        let spec =
            request.spec.ok_or_else(|| Status::invalid_argument("the request has no spec"))?;
        let (id, store) = self
            .change(|store, context, changes| {
                let id =
                    network::create(store, spec.clone(), context, changes).map_err(to_status)?;
                self.join_labeled_stack(store, context, changes)?;
                Ok(id)
            })
            .await?;
        let network = store.network(id).map(|network| (&**network).into());
        Ok(CreateNetworkResponse { network })
    }

    pub(super) async fn handle_remove_network(
        &self,
        request: RemoveNetworkRequest,
    ) -> Result<RemoveNetworkResponse, Status> {
        self.await_removed_users(|store| {
            let found = lookup::network(store, &request.network);
            found.map(|network| network::users(store, network)).unwrap_or_default()
        })
        .await;

        let (name, _) = self
            .change(|store, context, changes| {
                let network = lookup::network(store, &request.network).map_err(not_found)?;
                network::remove(store, network, changes).map_err(to_status)?;
                if let Some(stack) =
                    network::emptied_stack(store, network).filter(|stack| !stack.is_implicit())
                {
                    shoal_core::deploy::remove_stack(stack, context, changes);
                }
                Ok(network.spec.name.clone())
            })
            .await?;
        Ok(RemoveNetworkResponse { name })
    }
}
