//! Random operations on networks and secrets that are shared between stacks.

use shoal_core::clock_random::Context;
use shoal_core::network;
use shoal_core::secrets_configs::{self, PayloadUpdate};
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{
    NetworkAttachmentSpec, NetworkSpec, PayloadKind, PayloadReference, PayloadSpec, StackNetwork,
    StackPayload, StackSpec,
};

use super::Rng;

const SECRET: PayloadKind = PayloadKind::Secret;

fn network_name(choice: &mut Rng) -> String {
    format!("shared{}", choice.below(3))
}

fn secret(choice: &mut Rng) -> PayloadSpec {
    let name = format!("key{}", choice.below(2));
    PayloadSpec { kind: SECRET.into(), name, ..PayloadSpec::default() }
}

/// Creates, updates or removes a random shared object. Returns `None` if the operation is rejected.
pub(super) fn change(
    store: &Store,
    context: &mut Context<'_>,
    choice: &mut Rng,
    changes: &mut Changes,
) -> Option<()> {
    let data = choice.next().to_string().into_bytes();
    match choice.below(6) {
        0 | 1 => {
            let subnets = ["", "10.77.0.0/16", "10.77.1.0/24"];
            let subnet = subnets[choice.below(3) as usize].to_owned();
            let spec = NetworkSpec { name: network_name(choice), subnet, ..NetworkSpec::default() };
            network::create(store, spec, context, changes).ok().map(drop)
        }
        2 => {
            let network = store.network_by_name(&network_name(choice))?;
            network::remove(store, network, changes).ok()
        }
        3 => secrets_configs::create(store, secret(choice), &data, context, changes).ok().map(drop),
        4 => {
            let update = PayloadUpdate { data: Some(data), ..PayloadUpdate::default() };
            let name = secret(choice).name;
            secrets_configs::update(store, SECRET, &name, &update, context, changes).ok().map(drop)
        }
        _ => secrets_configs::remove(store, SECRET, &secret(choice).name, changes).ok().map(drop),
    }
}

/// Randomly attaches an existing shared network and secret to the stack's services.
pub(super) fn attach_shared(store: &Store, spec: &mut StackSpec, choice: &mut Rng) {
    let network = store.network_by_name(&network_name(choice)).filter(|_| choice.chance(40));
    let secret = Some(secret(choice))
        .filter(|secret| store.newest_payload(SECRET, &secret.name).is_some() && choice.chance(40));
    for task in spec.services.iter_mut().filter_map(|service| service.spec.as_mut()?.task.as_mut())
    {
        if network.is_some() {
            let network_id = "shared".to_owned();
            let attached = NetworkAttachmentSpec { network_id, ..NetworkAttachmentSpec::default() };
            task.networks.push(attached);
        }
        if secret.is_some() {
            let (kind, payload_id) = (SECRET.into(), "key".to_owned());
            let used = PayloadReference { kind, payload_id, ..PayloadReference::default() };
            task.container.get_or_insert_default().payloads.push(used);
        }
    }
    spec.networks.extend(network.map(|network| StackNetwork {
        key: "shared".to_owned(),
        spec: Some((*network.spec).clone()),
        external: true,
    }));
    spec.payloads.extend(secret.map(|secret| StackPayload {
        key: "key".to_owned(),
        spec: Some(secret),
        external: true,
        ..StackPayload::default()
    }));
}
