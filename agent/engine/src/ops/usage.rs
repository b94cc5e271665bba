//! Measures this node's resource usage and keeps its history.
//!
//! Everything here is local to the node, and nothing is written to Raft.

mod archive;
mod history;
mod procfs;
mod rates;
mod reading;
mod resolution;
mod route_totals;
mod sample;
mod series;
pub mod traffic;
mod volume_sizes;
mod window;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use prost::Message as _;
use shoal_ingress::proxy::RouteStats;
use shoal_lock::Mutex;
use shoal_proto::v1;

use self::archive::Archive;
use self::history::{History, Points, SeriesKey};
pub use self::procfs::HostSample;
pub(super) use self::procfs::{process_interfaces, process_traffic};
pub use self::rates::{add_service_usage, add_usage};
use self::reading::Reading;
use self::resolution::{FINE, HOURLY};
pub use self::sample::{ContainerSample, Sample};
use self::traffic::RecentCounters;
use self::volume_sizes::VolumeSize;
pub use self::window::Window;
use super::OpError;
use crate::standalone::StandaloneContainers;

/// Shortest interval over which rates are computed. More frequent requests share a result.
const MIN_RATE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between saves of the history, and so the most that a crash can lose.
const SAVE_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// How long to wait for the counters of the ingress proxy.
const PROXY_TIMEOUT: Duration = Duration::from_secs(2);

/// Samples the node's usage periodically and on request. Clones share state.
#[derive(Clone)]
pub struct UsageMonitor(Arc<Shared>);

struct Shared {
    standalone: StandaloneContainers,
    history_file: PathBuf,
    history: Mutex<History>,
    archive: Archive,
    /// The last sample, and the usage during the interval that it ended.
    latest: shoal_spawn::sync::Mutex<Option<(Arc<Sample>, v1::GetUsageResponse)>>,
    volumes: Mutex<Arc<Vec<VolumeSize>>>,
    routes: Mutex<RecentCounters>,
}

impl UsageMonitor {
    /// Loads the saved history. An unreadable history counts as empty.
    pub fn open(standalone: StandaloneContainers) -> Self {
        let history_file = standalone.node().data_dir.join("usage-history");
        let archive = Archive { dir: standalone.node().data_dir.join("usage-hours") };
        let saved = std::fs::read(&history_file).unwrap_or_default();
        Self(Arc::new(Shared {
            standalone,
            history_file,
            history: Mutex::new(History::decode(saved.as_slice()).unwrap_or_default()),
            archive,
            latest: shoal_spawn::sync::Mutex::default(),
            volumes: Mutex::default(),
            routes: Mutex::default(),
        }))
    }

    /// Starts the task that records the history and measures the volumes.
    pub fn spawn(&self) {
        shoal_spawn::task(self.clone().run());
    }

    async fn run(self) {
        let publish = |sizes| *self.0.volumes.lock() = Arc::new(sizes);
        tokio::join!(
            self.record(),
            volume_sizes::watch(self.0.standalone.node(), publish),
            super::disk_report::watch(&self.0.standalone),
        );
    }

    async fn record(&self) {
        let mut previous: Option<Arc<Sample>> = None;
        let mut saved_at = Instant::now();
        let mut archived_hour = None;
        loop {
            // Archive first: after a long stop, recording deletes hours that are not archived yet.
            let time = sampled_time();
            let hour = Some(HOURLY.start_of(time));
            if archived_hour != hour {
                archived_hour = hour;
                let hours = self.0.history.lock().completed_hours(time);
                shoal_spawn::task(self.clone().archive(hours));
            }

            let mut reading = Reading::default();
            if let Ok((sample, _)) = self.refresh().await
                && let Some(previous) = previous.replace(Arc::clone(&sample))
            {
                reading = Reading::between(&previous, &sample);
            }
            self.record_reading(time, reading).await;

            if saved_at.elapsed() >= SAVE_INTERVAL {
                saved_at = Instant::now();
                self.write_history().await;
            }
            tokio::time::sleep(until_next_interval()).await;
        }
    }

    /// Adds `reading` to the history, with the requests and kills since the last call.
    async fn record_reading(&self, time: i64, mut reading: Reading) {
        let routes = self.route_counters().await;
        reading.add_kills(self.0.standalone.node().kill_tally.take());

        let mut history = self.0.history.lock();
        if let Some(routes) = routes {
            reading.set_requests(history.routes.advance(time, &routes));
            self.0.routes.lock().push(Instant::now(), routes);
        }
        history.record(time, reading);
    }

    async fn archive(self, hours: Vec<(SeriesKey, Points)>) {
        let written =
            shoal_spawn::blocking(move || self.0.archive.update(hours, SystemTime::now()));
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "cannot archive the usage history; retrying in an hour");
        }
    }

    /// Records the latest requests and kills and writes the history to disk, so that it survives a
    /// restart of the agent.
    pub async fn save(&self) {
        self.record_reading(sampled_time(), Reading::default()).await;
        self.write_history().await;
    }

    async fn write_history(&self) {
        let shared = Arc::clone(&self.0);
        let saved = shoal_spawn::blocking(move || {
            let bytes = shared.history.lock().encode_to_vec();
            shoal_files::atomic::replace_unsynced(&shared.history_file, bytes)
        });
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(%error, "cannot save the usage history");
        }
    }

    /// Deletes the history of the services of `stack` that were active in the last 24 hours. The
    /// archive knows no stacks, so the files of earlier services only expire.
    pub(crate) async fn forget_stack(&self, stack: &str) -> Result<(), OpError> {
        let series = self.0.history.lock().remove_stack(stack);
        if series.is_empty() {
            return Ok(());
        }

        self.write_history().await;
        let shared = Arc::clone(&self.0);
        let remove = move || series.iter().try_for_each(|key| shared.archive.remove(key));
        shoal_spawn::blocking(remove).await?.map_err(|error| {
            OpError::Failed(format!("cannot delete the usage history of stack {stack}: {error}"))
        })
    }

    /// Reads the current counters of the host and its containers.
    pub async fn sample(&self) -> Result<Sample, OpError> {
        let (standalone, volumes) = (self.0.standalone.clone(), self.0.volumes.lock().clone());
        Ok(shoal_spawn::blocking(move || Sample::read(&standalone, volumes)).await?)
    }

    /// Returns a sample and the usage since the one before. Takes a new sample unless the last is
    /// recent.
    async fn refresh(&self) -> Result<(Arc<Sample>, v1::GetUsageResponse), OpError> {
        let mut latest = self.0.latest.lock().await;
        if let Some(recent) = latest.as_ref()
            && recent.0.taken_at.elapsed() < MIN_RATE_INTERVAL
        {
            return Ok(recent.clone());
        }
        let sample = Arc::new(self.sample().await?);
        let previous = latest.as_ref().map_or(&sample, |(previous, _)| previous);
        let usage = rates::between(previous, &sample);
        Ok(latest.insert((sample, usage)).clone())
    }

    /// Returns the usage of the host and of each service since the previous sample.
    pub(crate) async fn current(&self) -> Result<v1::GetUsageResponse, OpError> {
        Ok(self.refresh().await?.1)
    }

    /// Returns this node's share of a time series.
    pub(crate) async fn history(
        &self,
        request: v1::GetUsageHistoryRequest,
    ) -> Result<v1::GetUsageHistoryResponse, OpError> {
        let mut window = Window::new(&request, SystemTime::now())?;
        let shared = Arc::clone(&self.0);
        let read = move || {
            let added = window.add_local(&request, &shared.history, &shared.archive);
            added.map(|()| window.into_response())
        };
        shoal_spawn::blocking(read).await?
    }

    /// Returns the counters of the ingress routes, or `None` if the proxy does not respond.
    pub async fn route_counters(&self) -> Option<Vec<RouteStats>> {
        tokio::time::timeout(PROXY_TIMEOUT, self.0.standalone.node().ingress.stats()).await.ok()
    }

    /// Returns the recent traffic of the ingress routes on this node.
    pub(crate) async fn route_traffic(&self) -> Vec<v1::RouteTraffic> {
        let current = self.route_counters().await.unwrap_or_default();
        self.0.routes.lock().traffic(Instant::now(), &current)
    }
}

/// Returns the time until the next multiple of the history's step, so that all nodes measure the
/// same intervals.
fn until_next_interval() -> Duration {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let step = FINE.step.unsigned_abs();
    let next = ((now + MIN_RATE_INTERVAL).as_secs() / step + 1) * step;
    Duration::from_secs(next).saturating_sub(now)
}

/// Returns a Unix time in the interval that a sample taken now describes. The sample ends that
/// interval, even if the timer is a little early.
fn sampled_time() -> i64 {
    unix_seconds(SystemTime::now() + MIN_RATE_INTERVAL) - FINE.step
}

fn unix_seconds(time: SystemTime) -> i64 {
    shoal_proto::api::time::timestamp(time).seconds
}
