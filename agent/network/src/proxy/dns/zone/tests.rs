//! Compares updated zones with zones that are computed from scratch.

use std::sync::Arc;

use super::*;
use crate::model::desired::{Attachment, Desired, Endpoint, Service};
use crate::model::lan::dns_network;
use crate::proxy::config::encoded;
use crate::proxy::testing::{pick, random, some};

/// Returns one of a few names, so that services, aliases and hostnames collide.
fn name(state: &mut u64) -> String {
    pick(state, &["web", "Web", "db", "a_db", "b_web", "db.1", "tasks.db"]).to_owned()
}

fn address(state: &mut u64) -> (NetworkId, Ipv4Addr) {
    let host = (random(state) % 12) as u8;
    (pick(state, &["front", "back"]).to_owned(), Ipv4Addr::new(169, 254, 112, host))
}

fn endpoint(state: &mut u64) -> Endpoint {
    Endpoint {
        task: format!("t{}", random(state) % 4),
        slot: pick(state, &[1, 2]),
        addresses: some(state, 2, address),
        hostname: name(state),
        container_name: some(state, 1, name),
        ..Endpoint::default()
    }
}

fn service(state: &mut u64, id: String) -> Service {
    let short_name = pick(state, &["web", "db"]).to_owned();
    Service {
        id,
        name: format!("{}{short_name}", pick(state, &["", "a_", "b_"])),
        short_name,
        hostname: some(state, 1, name),
        vips: some(state, 2, address),
        container_addresses: some(state, 1, address),
        aliases: some(state, 2, |state| (address(state).0, some::<_, Vec<_>>(state, 2, name))),
        endpoints: some(state, 3, endpoint),
        unready: some(state, 2, endpoint),
        ..Service::default()
    }
}

fn container(state: &mut u64, id: String) -> Container {
    Container {
        id,
        names: some(state, 2, name),
        service: name(state),
        stack: pick(state, &[None, Some("a")]).map(str::to_owned),
        dns: vec![[192, 0, 2, 1].into()],
        links: some(state, 1, |state| (name(state), name(state))),
        attachments: some(state, 2, |state| {
            let (network, address) = address(state);
            Attachment { network, address, aliases: some(state, 1, name) }
        }),
    }
}

fn network(state: &mut u64) -> Network {
    Network {
        id: address(state).0,
        name: name(state),
        subnet6: pick(state, &["", "fd00::/64"]).parse().ok(),
        internal: pick(state, &[false, true]),
        ..dns_network()
    }
}

fn change(state: &mut u64, desired: &mut Desired) {
    let id = (random(state) % 6).to_string();
    match (random(state) % 11, desired.service_mut(&id)) {
        (0, Some(service)) => service.endpoints.insert(0, endpoint(state)),
        (1, Some(service)) => service.unready.extend(service.endpoints.pop()),
        (2, Some(service)) => service.unready.clear(),
        (3, Some(service)) => service.endpoints.reverse(),
        (4, _) => _ = desired.services.remove(&id),
        (5, _) => desired.networks = some(state, 3, network),
        (6, _) => _ = desired.remote_containers.remove(&id),
        (7, _) => _ = desired.remote_containers.insert(id.clone(), Arc::new(container(state, id))),
        (kind @ (8 | 9), _) => {
            desired.containers.retain(|container| container.id != id);
            desired.containers.extend((kind == 8).then(|| container(state, id)));
        }
        _ => desired.insert_service(service(state, id)),
    }
}

#[test]
fn updated_zones_equal_recomputed_zones() {
    let mut state = 0x9e37_79b9_7f4a_7c15;
    let (mut desired, mut updated, mut full) =
        (Desired::default(), Zones::default(), Zones::default());
    for step in 0..600 {
        let before = desired.clone();
        (0..=step % 4).for_each(|_| change(&mut state, &mut desired));
        let sent = encoded(&ZoneUpdate::between(&before, &desired));
        updated.apply(serde_json::from_slice(&sent).unwrap());
        full = full.replacement(ZoneUpdate::between(&Desired::default(), &desired));
        assert_eq!(updated, full, "step {step}");
    }
    updated.apply(ZoneUpdate::between(&desired, &Desired::default()));
    assert_eq!(updated, Zones::default());
}

#[test]
fn update_contains_only_the_changed_task() {
    let state = &mut 1;
    let services = Service::by_id((0..1000).map(|id| service(state, id.to_string())));
    let mut before = Desired { services, ..Desired::default() };
    before.service_mut("7").unwrap().endpoints = (0..100).map(|_| endpoint(state)).collect();
    let mut now = before.clone();
    now.service_mut("7").unwrap().sticky = true;
    assert!(ZoneUpdate::between(&before, &now).is_empty());
    now.service_mut("7").unwrap().endpoints.insert(50, endpoint(state));
    let length = encoded(&ZoneUpdate::between(&before, &now)).len();
    assert!(length < 1500, "{length} bytes");
}
