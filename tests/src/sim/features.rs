//! Gives work to the leader loops that deploys do not exercise, and checks that they finish it.
//!
//! Simulated agents have no keys. Root CAs are placeholders that every honest node already trusts,
//! and the verification of network encryption always times out.

use std::time::{Duration, SystemTime};

use shoal_core::alert::{notifier, outbox};
use shoal_core::clock_random::Context;
use shoal_core::deploy;
use shoal_core::ingress::certificates;
use shoal_core::rules::encryption;
use shoal_core::store::{Changes, Store};
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    CreateNotifierRequest, EncryptionMode, HttpRoute, NodeState, NotifierKind, RootCa, RouteTls,
};

use super::{Sim, node_id, scale};

/// Number of features that [`start`] can start.
pub(super) const COUNT: u64 = 4;

/// Records the operator's request for a feature. Returns `None` if the request is rejected.
pub(super) fn start(
    feature: u64,
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<()> {
    let mut cluster = (**store.cluster()?).clone();
    match feature {
        0 => {
            let (name, kind) = (format!("hook{}", context.bits() % 2), NotifierKind::Webhook);
            let request = CreateNotifierRequest { name, kind: kind.into(), ..Default::default() };
            notifier::create(store, &request, context, changes).ok()?;
        }
        1 => {
            let mut stack = scale::stack(0, 1, 1);
            let route = HttpRoute {
                host: format!("shop{}.example.com", context.bits() % 3),
                path: "/".to_owned(),
                port: 80,
                tls: RouteTls::Acme.into(),
                ..HttpRoute::default()
            };
            stack.services[0].spec.as_mut()?.routes.push(route);
            deploy::deploy_stack(store, stack, true, context, changes).ok()?;
        }
        2 if cluster.state.next_root.is_none() => {
            let cert_pem = context.bits().to_string();
            cluster.state.next_root = Some(RootCa { cert_pem, key_pem: String::new() });
            changes.update(context, cluster);
        }
        3 => {
            cluster.state.encryption = Some(encryption::switch(store, true).ok()?);
            changes.update(context, cluster);
        }
        _ => return None,
    }
    Some(())
}

/// Names work that the leader has not finished, if there is any. `now` is the leader's clock.
pub(super) fn unfinished(store: &Store, now: SystemTime) -> Option<&'static str> {
    let state = &store.cluster()?.state;
    let mut changes = Changes::default();
    let mut context = Context { now, random: &mut || 0 };
    let due = certificates::reconcile(store, &mut context, &mut changes).due;
    let has_messages =
        store.notifiers().any(|notifier| outbox::due(&notifier.outbox, now).is_some());
    let work = [
        (state.protocol < PROTOCOL_VERSION, "features are inactive"),
        (store.nodes().any(|node| node.overlay_address.is_none()), "a node has no overlay address"),
        (state.next_root.is_some(), "the root CA is being rotated"),
        (
            encryption::setting(store).mode() == EncryptionMode::Verifying,
            "encryption is unverified",
        ),
        (!due.is_empty() || !changes.is_empty(), "a certificate is due"),
        (has_messages, "a notification is due"),
    ];
    work.into_iter().find_map(|(is_unfinished, reason)| is_unfinished.then_some(reason))
}

/// Starts every feature in a cluster without faults, which deploys the stack `s0`. Then stops a
/// worker to raise an alert.
///
/// # Panics
///
/// Panics if a loop does not do its work.
pub fn run() {
    const WORKER: u64 = 2;
    let mut sim = Sim::large(1, WORKER);
    let wait = |sim: &mut Sim, done: &dyn Fn(&Store) -> bool| {
        sim.run_until(Duration::from_secs(60), |sim| {
            let store = sim.leader_store().unwrap();
            done(&store) && unfinished(&store, sim.world.clock(1)).is_none()
        });
    };
    let outcomes: [&dyn Fn(&Store) -> bool; COUNT as usize] = [
        &|store| store.notifiers().count() == 1,
        &|store| store.certificates().any(|certificate| certificate.pem.is_some()),
        &|store| store.cluster().unwrap().state.root.is_some(),
        &|store| !encryption::setting(store).failures.is_empty(),
    ];
    wait(&mut sim, &|store| {
        store.node(node_id(WORKER)).is_some_and(|node| node.status.state() == NodeState::Ready)
    });
    for (feature, outcome) in (0..).zip(outcomes) {
        let (store, mut changes) = (sim.leader_store().unwrap(), Changes::default());
        let mut context = Context { now: sim.world.clock(1), random: &mut || sim.world.rng.bits() };
        start(feature, &store, &mut context, &mut changes).expect("request should be valid");
        sim.managers.get_mut(&1).unwrap().propose(0, changes.into_vec());
        wait(&mut sim, outcome);
    }
    sim.agents.get_mut(&WORKER).unwrap().set_up(&mut sim.world, false);
    wait(&mut sim, &|store| {
        store.alerts().next().is_some()
            && store.notifiers().all(|notifier| notifier.outbox.delivered_at.is_some())
    });
}
