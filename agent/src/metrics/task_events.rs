//! Counts restarts, OOM kills and scheduling delays from the stream of commits. The store keeps no totals.

use std::collections::BTreeMap;
use std::sync::Arc;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use shoal_core::store::{Event, Object};
use shoal_lock::Mutex;
use shoal_manager::raft::Raft;
use shoal_proto::ServiceId;
use shoal_proto::api::time::system_time;
use tokio::sync::broadcast::error::RecvError;

use crate::cluster::role::RoleHandle;

/// The events that this node has seen as leader.
pub(super) struct TaskEvents {
    restarts: Mutex<BTreeMap<ServiceId, u64>>,
    oom_kills: Mutex<BTreeMap<ServiceId, u64>>,
    pub(super) scheduling: Histogram,
}

impl Default for TaskEvents {
    fn default() -> Self {
        let scheduling = Histogram::new(exponential_buckets(0.001, 4.0, 10));
        Self { restarts: Mutex::default(), oom_kills: Mutex::default(), scheduling }
    }
}

impl TaskEvents {
    pub(super) fn restarts(&self, service: ServiceId) -> u64 {
        self.restarts.lock().get(&service).copied().unwrap_or(0)
    }

    pub(super) fn oom_kills(&self, service: ServiceId) -> u64 {
        self.oom_kills.lock().get(&service).copied().unwrap_or(0)
    }

    /// Follows the commits whenever this node is a manager.
    pub(super) async fn watch(self: Arc<Self>, role: RoleHandle) {
        let mut changes = role.subscribe();
        loop {
            let raft = role.running().map(|manager| manager.raft());
            if let Some(raft) = raft {
                self.follow(raft).await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Observes commits until Raft stops.
    async fn follow(&self, raft: Raft) {
        let mut commits = raft.commits().1;
        loop {
            match commits.recv().await {
                Ok(commit) if raft.is_leader() => {
                    commit.events.iter().for_each(|event| self.observe(event));
                }
                // Only the leader exports the counts, so a follower discards them.
                Ok(_) => {
                    self.restarts.lock().clear();
                    self.oom_kills.lock().clear();
                }
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn observe(&self, event: &Event) {
        if let Event::Deleted(Object::Service(service)) = event {
            self.restarts.lock().remove(&service.id);
            self.oom_kills.lock().remove(&service.id);
        }
        let Some((old, Some(new))) = event.task() else { return };
        if old.is_none() && new.failures > 0 {
            *self.restarts.lock().entry(new.service).or_default() += 1;
        }
        if let Some((old, kills)) = old.zip(new.status.oom_kills) {
            let added = kills.added_since(old.status.oom_kills);
            *self.oom_kills.lock().entry(new.service).or_default() += u64::from(added);
        }
        if new.node.is_some() && old.is_none_or(|old| old.node.is_none()) {
            // Restart backoff is not the scheduler's delay.
            let backoff = old.unwrap_or(new).not_before.unwrap_or_default();
            let due = system_time(&new.meta.created_at).max(system_time(&backoff));
            self.scheduling.observe(due.elapsed().unwrap_or_default().as_secs_f64());
        }
    }
}
