//! DNS records of individual tasks. They exist whether or not the task is healthy, so that the
//! members of a cluster can find each other before they have a quorum.

use std::net::Ipv4Addr;

use super::Records;
use crate::model::desired::{Endpoint, Service};

/// Length of the ID prefix that is a container's default hostname.
const SHORT_ID_LEN: usize = 12;

/// Returns the records `SERVICE.SLOT`, without the stack prefix.
pub(super) fn slot_names(service: &Service, network: &str) -> Records {
    records(service, network, |task| [format!("{}.{}", service.short_name, task.slot)])
}

/// Returns the records for each task's full names, IDs and hostname.
pub(super) fn container_names(service: &Service, network: &str) -> Records {
    records(service, network, |Endpoint { task, slot, hostname, container_name, .. }| {
        [
            format!("{}.{slot}", service.name),
            format!("{}.{slot}.{task}", service.name),
            task.clone(),
            task.chars().take(SHORT_ID_LEN).collect(),
            hostname.clone(),
            container_name.clone(),
        ]
    })
}

/// Returns the PTR name of each task: `CONTAINER.NETWORK` as in Compose, or `SERVICE.SLOT` outside a
/// stack.
pub(super) fn reverse(
    service: &Service,
    network: &str,
    domain: Option<&String>,
) -> impl Iterator<Item = (Ipv4Addr, String)> {
    service.unready.iter().chain(&service.endpoints).filter_map(move |task| {
        let name = match domain.filter(|_| !task.container_name.is_empty()) {
            Some(domain) => format!("{}.{domain}", task.container_name),
            None => format!("{}.{}", service.name, task.slot),
        };
        Some((*task.addresses.get(network)?, name))
    })
}

/// Builds records from each task's `names`. Of the tasks that share a name, ready tasks win.
fn records<const N: usize>(
    service: &Service,
    network: &str,
    names: impl Fn(&Endpoint) -> [String; N],
) -> Records {
    let of = |tasks: &[Endpoint]| {
        let mut records = Records::new();
        for task in tasks {
            let Some(address) = task.addresses.get(network) else { continue };
            for name in names(task).iter().filter(|name| !name.is_empty()) {
                records.entry(name.to_lowercase()).or_default().insert(*address);
            }
        }
        records
    };
    let mut records = of(&service.unready);
    records.extend(of(&service.endpoints));
    records
}
