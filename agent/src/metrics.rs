//! The Prometheus exporter and its service discovery.
//!
//! Each scrape is built from a fresh snapshot, so the series of a removed object disappear with it.
//! Every node exports its own metrics, and only the leader exports those of the cluster. May depend
//! on `cluster`.

mod api_calls;
mod cluster;
mod containers;
pub(crate) mod discovery;
mod node;
mod page;
mod task_events;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use shoal_engine::Node;
use shoal_engine::usage::UsageMonitor;
use shoal_manager::ca::Credentials;
use shoal_spawn::sync::Mutex;
use tokio::sync::watch;

pub(crate) use self::api_calls::ApiCalls;
use self::node::NodeSnapshot;
use self::task_events::TaskEvents;
use crate::cluster::managers::SessionCounters;
use crate::cluster::role::RoleHandle;

/// How long scrapes share a response. Limits the CPU time that a flood of scrapes can use.
const CACHE_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the counters of the DNS server.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// The components that the exporter reads.
pub(crate) struct Sources {
    pub(crate) node: Node,
    pub(crate) role: RoleHandle,
    pub(crate) usage: UsageMonitor,
    pub(crate) api_calls: ApiCalls,
    pub(crate) sessions: SessionCounters,
    pub(crate) credentials: watch::Receiver<Option<Credentials>>,
}

/// Renders this node's metrics.
pub(crate) struct Exporter {
    sources: Sources,
    task_events: Arc<TaskEvents>,
    cached: Mutex<Option<(Instant, Bytes)>>,
}

impl Exporter {
    /// Creates the exporter and starts counting task events.
    pub(crate) fn start(sources: Sources) -> Self {
        let task_events = Arc::new(TaskEvents::default());
        shoal_spawn::task(Arc::clone(&task_events).watch(sources.role.clone()));
        Self { sources, task_events, cached: Mutex::default() }
    }

    pub(crate) fn role(&self) -> &RoleHandle {
        &self.sources.role
    }

    /// Returns the metrics in the Prometheus text format.
    pub(crate) async fn scrape(self: Arc<Self>) -> anyhow::Result<Bytes> {
        // Finish even if the scraper disconnects, or it could bypass the cache.
        let scrape = shoal_spawn::task(async move {
            let mut cached = self.cached.lock().await;
            if let Some((rendered_at, text)) = &*cached
                && rendered_at.elapsed() < CACHE_INTERVAL
            {
                return Ok(text.clone());
            }
            *cached = None;
            let text = Bytes::from(self.render().await?);
            *cached = Some((Instant::now(), text.clone()));
            anyhow::Ok(text)
        });
        scrape.await?
    }

    async fn render(&self) -> anyhow::Result<String> {
        let Sources { node, role, usage, api_calls, sessions, credentials } = &self.sources;
        let dns = tokio::time::timeout(DNS_TIMEOUT, node.network.dns_counters());
        let (sample, dns, routes) = tokio::join!(usage.sample(), dns, usage.route_counters());
        let raft = role.running().map(|manager| manager.raft());
        let store = raft.as_ref().filter(|raft| raft.is_leader()).map(|raft| raft.store());
        let certificate_expiry =
            credentials.borrow().as_ref().map(|own| own.current().expires_at());
        let snapshot = NodeSnapshot {
            node: node.clone(),
            sample: sample?,
            dns: dns.ok().flatten(),
            routes: routes.unwrap_or_default(),
            api_calls: api_calls.clone(),
            sessions: sessions.clone(),
            certificate_expiry,
            raft,
        };
        let (name, events) = (node.name.clone(), Arc::clone(&self.task_events));
        let text = shoal_spawn::blocking(move || {
            let mut text = String::new();
            page::render(&mut text, Some(name), move |page| snapshot.write(page))?;
            if let Some(store) = store {
                page::render(&mut text, None, move |page| cluster::write(page, &store, &events))?;
            }
            anyhow::Ok(text)
        });
        text.await?
    }
}
