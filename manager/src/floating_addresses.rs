//! Moves the floating addresses and calls their webhook. `shoal_core::ingress::floating_address`
//! decides.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use serde_json::json;
use shoal_core::ingress::floating_address::{self, WebhookCall};
use shoal_core::store::{Changes, Key, Store};
use shoal_proto::backoff::doubled;

use crate::alerts::webhook::{self, WebhookError};
use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::raft::Commit;

/// Interval between checks of the holders, while the cluster has addresses.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// The last call of the webhook for an address.
struct Attempt {
    call: WebhookCall,
    delay: Duration,
    /// `None` until the result is stored. Calls for one address never overlap.
    retry_at: Option<Duration>,
}

pub(crate) struct AddressLoop {
    env: Arc<dyn Environment>,
    attempts: BTreeMap<String, Attempt>,
    jobs: Jobs<(WebhookCall, Option<String>)>,
}

impl AddressLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self { env: Arc::clone(env), attempts: BTreeMap::new(), jobs: Jobs::new() }
    }

    fn call_if_due(&mut self, call: WebhookCall, uptime: Duration) {
        let mut delay = MIN_RETRY_DELAY;
        if let Some(last) = self.attempts.get(&call.address) {
            let is_retry =
                last.call.generation == call.generation && last.call.webhook == call.webhook;
            let is_in_flight = last.retry_at.is_none();
            let is_too_early = is_retry && last.retry_at.is_some_and(|at| uptime < at);
            if is_in_flight || is_too_early {
                return;
            }
            if is_retry {
                delay = doubled(last.delay, 1, MAX_RETRY_DELAY);
            }
        }

        self.attempts
            .insert(call.address.clone(), Attempt { call: call.clone(), delay, retry_at: None });
        let env = Arc::clone(&self.env);
        self.jobs.start(async move {
            let error = env.route_address(&call).await.err().map(|error| error.to_string());
            (call, error)
        });
    }
}

impl Loop for AddressLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let mut changes = Changes::default();
        // A commit can update the cluster only once, so each result gets its own step.
        if let Some((call, error)) = self.jobs.finished.last() {
            call.finish(store, error.as_deref(), &now.context, &mut changes);
            return Step::new(changes, Some(now.uptime));
        }

        self.attempts.retain(|address, last| {
            last.retry_at.is_none() || floating_address::contains(store, address)
        });
        if floating_address::all(store).is_empty() {
            return Step::default();
        }
        for call in floating_address::webhook_calls(store) {
            self.call_if_due(call, now.uptime);
        }
        let contact = |node| self.env.liveness().lock().contact(node);
        floating_address::reconcile(store, &contact, &now.context, &mut changes);
        Step::new(changes, Some(now.uptime + CHECK_INTERVAL))
    }

    fn is_trivial(&self) -> bool {
        true
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.events.iter().any(|event| matches!(event.key(), Key::Cluster(_)))
    }

    fn committed(&mut self, _: Option<&Commit>) {
        if let Some((call, _)) = self.jobs.finished.pop()
            && let Some(attempt) = self.attempts.get_mut(&call.address)
        {
            attempt.retry_at = Some(self.env.uptime() + attempt.delay);
        }
    }

    fn poll_jobs(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        self.jobs.poll(context)
    }
}

/// Asks the webhook to route an address to its holder.
pub(crate) async fn post(call: &WebhookCall) -> Result<(), WebhookError> {
    let node = &call.node;
    let host = node.status.address.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
    let body = json!({
        "address": call.address,
        "generation": call.generation,
        "node": {
            "id": node.id.to_string(),
            "name": node.spec.name,
            "address": host,
            "labels": node.spec.labels,
        },
    });
    let request = webhook::client()?.post(webhook::parse_url(&call.webhook.url)?);
    match request.bearer_auth(&call.webhook.token).json(&body).send().await?.status() {
        status if status.is_success() => Ok(()),
        status => Err(WebhookError::Rejected(status)),
    }
}
