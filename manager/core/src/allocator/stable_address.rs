//! Stable addresses of single-container services.
//!
//! The service holds the address and its tasks use it in turn, so a replacement can be prepared
//! while its predecessor runs or is lost. The service keeps the address if it is scaled up, because
//! clients may have cached it.

use std::sync::Arc;

use shoal_proto::NetworkId;
use shoal_proto::v1::NetworkAttachmentSpec;

use super::{address, static_attachments};
use crate::store::{Attachment, Service, Store, Task, Vip};

/// Returns whether the service needs a stable address. A static address is stable already.
pub(super) fn is_wanted(service: &Service, network: NetworkId) -> bool {
    service.is_single_container() && !is_static(service, network)
}

/// Returns whether the service requests a static address, which may be its former stable address.
pub(super) fn is_static(service: &Service, network: NetworkId) -> bool {
    static_attachments(service).any(|attachment| attachment.network_id == network.to_string())
}

/// Returns the unfinished tasks that have `vip` as their own address.
pub(super) fn users<'a>(
    store: &'a Store,
    service: &Service,
    vip: &Vip,
) -> impl Iterator<Item = &'a Arc<Task>> {
    let is_vip = |held: &Attachment| held.stable && held.address.addr() == vip.address;
    let tasks = store.service_tasks(service.id).filter(|task| task.holds_resources());
    tasks.filter(move |task| task.networks.iter().any(is_vip))
}

/// Returns an attachment with the service's stable address, or `None` if the task needs its own.
pub(super) fn attach(
    store: &Store,
    task: &Task,
    requested: &NetworkAttachmentSpec,
) -> Option<Attachment> {
    let service = store.service(task.service).filter(|service| service.is_single_container())?;
    let network = store.network(requested.network_id.parse().ok()?)?;
    super::check_available(store, network).ok()?;
    let vip = service.vips.iter().find(|vip| vip.stable && vip.network == network.id)?;

    let is_static = !requested.address.is_empty() || !requested.address6.is_empty();
    // Only the tasks of one slot wait for each other.
    let mut live = store.service_tasks(service.id).filter(|other| other.is_live());
    if is_static || live.any(|other| other.slot != task.slot) {
        return None;
    }
    Some(Attachment {
        network: network.id,
        address: address::with_prefix(vip.address, network.subnet?),
        aliases: requested.aliases.clone(),
        stable: true,
    })
}
