//! Chooses a task for each request, and holds requests while a service has no task.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Backend;
use super::endpoint::{Endpoint, Outage, Targets};
use super::rejection::Rejection;
use super::traffic::Traffic;

/// How long other endpoints are preferred after a failed attempt to connect.
const AVOID_INTERVAL: Duration = Duration::from_secs(5);

/// The load balancer of one service.
#[derive(Default)]
pub(super) struct Balancer {
    state: watch::Sender<State>,
    turn: AtomicUsize,
    pub(super) traffic: Traffic,
}

#[derive(Default)]
struct State {
    endpoints: Vec<Arc<Endpoint>>,
    /// When the service last had an endpoint.
    emptied: Option<Instant>,
}

impl Balancer {
    /// Replaces the endpoints, and closes the idle connections to those that were removed.
    pub(super) fn set(&self, tasks: &[Backend]) {
        let mut previous: HashMap<(IpAddr, u64, String), Arc<Endpoint>> = HashMap::new();
        self.state.modify(|state| {
            for endpoint in state.endpoints.drain(..) {
                let task_id = endpoint.task.lock().id.clone();
                previous.insert((endpoint.address, endpoint.spec_version, task_id), endpoint);
            }
            if !previous.is_empty() {
                state.emptied = Some(Instant::now());
            }
            for Backend { address, spec_version, task } in tasks {
                let known = previous.remove(&(*address, *spec_version, task.id.clone()));
                let endpoint =
                    known.unwrap_or_else(|| Arc::new(Endpoint::new(*address, *spec_version)));
                endpoint.task.lock().clone_from(task);
                state.endpoints.push(endpoint);
            }
        });
        previous.values().for_each(|endpoint| endpoint.close_pools());
    }

    /// Removes all endpoints, and fails the requests that are being held.
    pub(super) fn close(&self) {
        self.set(&[]);
        self.state.send_replace(State::default());
    }

    /// Closes the older half of the idle connections to each endpoint.
    pub(super) fn shrink_pools(&self) {
        self.state.borrow().endpoints.iter().for_each(|endpoint| endpoint.shrink_pools());
    }

    /// Chooses the endpoint that `cookie` names, or else the less busy of the next two in turn. If
    /// all endpoints are failing, chooses the endpoint that has had the longest time to recover.
    pub(super) fn choose(
        &self,
        targets: Targets<'_>,
        cookie: Option<&str>,
    ) -> Option<Arc<Endpoint>> {
        let state = self.state.borrow();
        let endpoints = &state.endpoints;
        if endpoints.len() <= 1 {
            return endpoints.first().cloned();
        }

        let last_failure =
            |endpoint: &&Arc<Endpoint>| Some(outage(endpoint, targets)?.last_failure);
        let works = |endpoint: &&Arc<Endpoint>| !is_avoided(endpoint, targets);
        let in_turn = || {
            let (before, after) =
                endpoints.split_at(self.turn.fetch_add(1, Relaxed) % endpoints.len());
            let candidates = after.iter().chain(before).filter(works).take(2);
            candidates.min_by_key(|endpoint| Arc::strong_count(&endpoint.pending))
        };
        let sticky =
            cookie.and_then(|cookie| endpoints.iter().find(|endpoint| endpoint.cookie == cookie));
        sticky
            .filter(works)
            .or_else(in_turn)
            .or_else(|| endpoints.iter().min_by_key(last_failure))
            .cloned()
    }

    /// Chooses one of the endpoints that have not failed recently, by the random number `draw`.
    pub(super) fn choose_at_random(
        &self,
        targets: Targets<'_>,
        draw: u64,
    ) -> Option<Arc<Endpoint>> {
        let state = self.state.borrow();
        let working: Vec<_> =
            state.endpoints.iter().filter(|endpoint| !is_avoided(endpoint, targets)).collect();
        let index = (draw as usize).checked_rem(working.len())?;
        Some(Arc::clone(working[index]))
    }

    /// Returns whether an endpoint other than `chosen` has not failed recently.
    pub(super) fn has_alternative(&self, targets: Targets<'_>, chosen: &Endpoint) -> bool {
        let state = self.state.borrow();
        state
            .endpoints
            .iter()
            .any(|other| other.address != chosen.address && !is_avoided(other, targets))
    }

    /// Returns whether some endpoint has not failed since `time`.
    pub(super) fn has_untried(&self, targets: Targets<'_>, time: Instant) -> bool {
        let state = self.state.borrow();
        state.endpoints.iter().any(|endpoint| {
            outage(endpoint, targets).is_none_or(|outage| outage.last_failure < time)
        })
    }

    /// Waits for an endpoint, until `hold` after the service lost its last endpoint.
    pub(super) async fn wait(&self, hold: Duration) -> Result<(), Rejection> {
        let mut changes = self.state.subscribe();
        let emptied = changes.borrow().emptied.ok_or(Rejection::NoTasks)?;
        // `close` resets `emptied`, which also ends the wait.
        let changed =
            changes.wait_for(|state| !state.endpoints.is_empty() || state.emptied.is_none());
        match tokio::time::timeout(hold.saturating_sub(emptied.elapsed()), changed).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Rejection::NoTasks),
        }
    }
}

fn outage(endpoint: &Endpoint, targets: Targets<'_>) -> Option<Outage> {
    endpoint.outage(targets.at(endpoint))
}

fn is_avoided(endpoint: &Endpoint, targets: Targets<'_>) -> bool {
    outage(endpoint, targets).is_some_and(|outage| outage.last_failure.elapsed() <= AVOID_INTERVAL)
}
