//! Runs [`loops::all`] while this manager is the leader, and provides their I/O.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use shoal_core::alert::has_announced_error;
use shoal_core::alert::outbox::Batch;
use shoal_core::backup::check;
use shoal_core::backup::run::RunError;
use shoal_core::dispatch::liveness::Liveness;
use shoal_core::git_source::image_update::CheckOutcome;
use shoal_core::image::locations::ContentKey;
use shoal_core::ingress::certificates::renewal_info::Suggestion;
use shoal_core::ingress::certificates::{Attempt, Failure, IssuedCertificate};
use shoal_core::ingress::floating_address::WebhookCall;
use shoal_core::rules::raft_membership;
use shoal_core::rules::traffic::Reports;
use shoal_core::rules::version::migration;
use shoal_core::store::{Change, Node, Notifier, Store};
use shoal_lock::Mutex;
use shoal_proto::NodeId;
use shoal_proto::v1::{
    BackupRun, BackupSource, CheckImageTagRequest, DnsChallenge, ImagePlatforms,
    InspectRemoteImageRequest, ReadProjectPathRequest, ReadProjectPathResponse, SavedState,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::bootstrap::Bootstrap;
use crate::ca::Credentials;
use crate::certificates::Issuer;
use crate::dispatcher::Dispatcher;
use crate::git::GitHandle;
use crate::loops::{self, Environment, NotifyError};
use crate::raft::{Commit, MemberChange, Members, ProposeError, PublishedState, Raft};
use crate::watchdog::Watchdog;
use crate::{alerts, random, transaction};

/// Retry delay after a failed bootstrap or migration.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Extra heartbeat grace period after a forced recovery, because nodes first try the old managers'
/// addresses.
const RECOVERY_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Delay before restarting the leader tasks.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// How long a stopping leader waits for the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader that has crashed repeatedly delays its loops for the alert about that.
const CRASH_ALERT_TIMEOUT: Duration = Duration::from_secs(15);

/// Selects the loops that a manager runs while it is the leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct LoopConfig {
    /// Whether the leader only completes removals and raises alerts about nodes.
    pub is_paused: bool,
    /// The time until which the node reports that this manager has crashed repeatedly.
    pub crash_alert_until: Option<Instant>,
}

impl LoopConfig {
    /// Returns [`Self::crash_alert_until`], unless that time has passed.
    #[must_use]
    pub fn pending_crash_alert(&self) -> Option<Instant> {
        self.crash_alert_until.filter(|until| Instant::now() < *until)
    }
}

/// The parts of a manager that its leader tasks use.
pub(crate) struct Leader {
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) credentials: Credentials,
    pub(crate) git: Option<GitHandle>,
    pub(crate) config: LoopConfig,
    pub(crate) watchdog: Watchdog,
}

impl Leader {
    fn environment(&self) -> Arc<dyn Environment> {
        Arc::new(ManagerEnvironment {
            raft: self.raft.clone(),
            published: self.raft.published(),
            dispatcher: self.dispatcher.clone(),
            credentials: self.credentials.clone(),
            git: self.git.clone(),
            issuer: Issuer::new(self.raft.clone(), self.dispatcher.clone()),
            watchdog: self.watchdog.clone(),
        })
    }

    /// Raises and delivers the alert about this manager's crashes. This must precede the other
    /// loops, because their first step may crash the manager again.
    async fn announce_crashes(&self, env: &Arc<dyn Environment>) {
        let mut tasks = JoinSet::from_iter(loops::node_alerts(env));
        let announced = self.raft.store_until(|store| has_announced_error(store, self.node));
        // After a timeout, the regular loops continue the delivery.
        let _ = tokio::time::timeout(CRASH_ALERT_TIMEOUT, announced).await;
        tasks.shutdown().await;
    }
}

/// Runs the leader tasks each time this manager is elected. Returns when Raft stops.
pub(crate) async fn run(leader: Leader, mut bootstrap: Option<(Bootstrap, watch::Sender<bool>)>) {
    let raft = &leader.raft;
    while raft.elected().await {
        tracing::info!(raft.term = raft.status().term, "leading");
        tokio::select! {
            () = lead(&leader, &mut bootstrap) => {}
            () = raft.deposed() => {
                tracing::info!("lost leadership");
                continue;
            }
        }
        // The bootstrap failed, or leadership was lost and that is not visible yet.
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

/// Runs all leader tasks. If one exits, leadership has probably been lost, so the others are
/// canceled.
async fn lead(leader: &Leader, bootstrap: &mut Option<(Bootstrap, watch::Sender<bool>)>) {
    let mut extra_grace = Duration::ZERO;
    if let Some((pending, bootstrapped)) = bootstrap {
        if pending.force_new_cluster {
            extra_grace = RECOVERY_GRACE_PERIOD;
        }
        match pending.commit(&leader.raft).await {
            Ok(()) => {
                bootstrapped.send_replace(true);
                *bootstrap = None;
            }
            Err(error) => {
                tracing::error!(%error, "cannot bootstrap the cluster; retrying");
                return tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    // Creating the loops ends the sessions of earlier terms, so it must not wait for the alert.
    let env = leader.environment();
    let loops = match leader.config.is_paused {
        true => loops::paused(&env, extra_grace),
        false => loops::all(&env, extra_grace),
    };
    if leader.config.pending_crash_alert().is_some() {
        leader.announce_crashes(&env).await;
    }

    // Starting over would create the loops again, and end the nodes' sessions each time.
    while let Err(error) = migrate(&leader.raft).await {
        tracing::warn!(%error, "cannot migrate the cluster state; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    // Each loop has its own task, so that a long step delays no other loop.
    let mut tasks = JoinSet::from_iter(loops);
    tasks.join_next().await;
}

/// Converts the state that earlier releases have written, which the loops must not act on.
async fn migrate(raft: &Raft) -> Result<(), ProposeError> {
    loop {
        let step = transaction::commit(raft, raft.store(), |store, context, changes| {
            migration::step(store, context, changes);
            Ok::<_, ProposeError>(changes.is_empty())
        });
        let (is_done, _) = step.await?;
        if is_done {
            return Ok(());
        }
    }
}

/// Transfers leadership to an up-to-date manager, if there is one, and waits briefly for the
/// transfer.
pub(crate) async fn hand_over(raft: &Raft) {
    if !raft.is_leader() {
        return;
    }
    let own_id = raft.status().id;
    let Ok(caught_up) = raft.caught_up().await else { return };
    let wanted = raft_membership::desired_members(&raft.store());
    let voters = raft.members().voters;
    let is_eligible = |id: &&u64| **id != own_id && caught_up.contains(id) && wanted.contains(id);
    let store = raft.store();
    let is_stopping = |id: &&u64| {
        let mut stopping = store.nodes().filter(|node| node.has_announced_stop());
        stopping.any(|node| node.raft_id.is_some_and(|raft_id| raft_id.get() == **id))
    };
    // Prefer a manager that has not announced a stop.
    let Some(successor) = voters.iter().filter(is_eligible).min_by_key(is_stopping) else { return };
    raft.transfer_leadership(*successor);
    // If the transfer times out, the other managers hold an election instead.
    let _ = tokio::time::timeout(TRANSFER_TIMEOUT, raft.deposed()).await;
}

struct ManagerEnvironment {
    raft: Raft,
    published: PublishedState,
    dispatcher: Dispatcher,
    credentials: Credentials,
    git: Option<GitHandle>,
    issuer: Issuer,
    watchdog: Watchdog,
}

#[tonic::async_trait]
impl Environment for ManagerEnvironment {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn uptime(&self) -> Duration {
        self.dispatcher.now()
    }

    async fn sleep_until(&self, uptime: Duration) {
        tokio::time::sleep(uptime.saturating_sub(self.uptime())).await;
    }

    fn random(&self) -> u128 {
        random::bits()
    }

    async fn run_step(&self, name: &'static str, step: Box<dyn FnOnce() + Send>) {
        self.watchdog.run(name, step).await;
    }

    fn raft(&self) -> &PublishedState {
        &self.published
    }

    async fn propose(&self, changes: Vec<Change>) -> Result<Commit, ProposeError> {
        self.raft.propose(changes).await
    }

    async fn caught_up(&self) -> Result<BTreeSet<u64>, ProposeError> {
        self.raft.caught_up().await
    }

    async fn change_members(&self, change: MemberChange) -> Result<Members, ProposeError> {
        self.raft.change_members(change).await
    }

    fn transfer_leadership(&self, to: u64) {
        self.raft.transfer_leadership(to);
    }

    fn is_responsive(&self) -> bool {
        self.raft.is_responsive()
    }

    fn unreachable_managers(&self) -> BTreeSet<u64> {
        alerts::unreachable_managers(&self.raft)
    }

    fn is_image_missing(&self, store: &Store, image: ContentKey) -> bool {
        self.dispatcher.is_image_missing(store, image)
    }

    fn ports_reported_through(&self, node: &Node) -> u64 {
        self.dispatcher.ports_reported_through(node)
    }

    fn liveness(&self) -> &Mutex<Liveness> {
        self.dispatcher.heartbeats()
    }

    fn with_traffic(&self, access: &mut dyn FnMut(&mut Reports)) {
        self.dispatcher.traffic().with_reports(access);
    }

    async fn check_image(&self, request: CheckImageTagRequest) -> CheckOutcome {
        crate::image_updates::check(&self.credentials, &self.raft.store(), request).await
    }

    fn git(&self) -> Option<GitHandle> {
        self.git.clone()
    }

    async fn read_project_paths(
        &self,
        node: NodeId,
        requests: Vec<ReadProjectPathRequest>,
    ) -> Vec<ReadProjectPathResponse> {
        crate::file_updates::read(&self.credentials, &self.raft.store(), node, requests).await
    }

    async fn look_up_platforms(&self, request: InspectRemoteImageRequest) -> Vec<ImagePlatforms> {
        crate::platform_lookup::run(&self.credentials, &self.raft.store(), vec![request]).await
    }

    async fn probe_backups(&self, store: &Store) -> Result<(), RunError> {
        crate::state_backups::probe(&self.credentials, store).await
    }

    async fn save_state(&self, store: &Store, run: &BackupRun) -> Result<SavedState, RunError> {
        let mut saved = crate::state_backups::save(&self.credentials, store, run).await?;
        crate::snapshot_records::record_state(&self.credentials, &self.raft, store, &mut saved)
            .await
            .map_err(|status| RunError::Save(status.message().to_owned()))?;
        Ok(saved)
    }

    async fn check_backups(&self, name: &str) -> check::Outcome {
        let source = BackupSource { volume: name.to_owned(), ..BackupSource::default() };
        let read_all = false;
        let store = self.raft.store();
        crate::backup_checks::run(&self.credentials, &self.raft, &store, &source, read_all).await
    }

    async fn audit_backups(&self, name: &str) {
        let source = BackupSource { volume: name.to_owned(), ..BackupSource::default() };
        let store = self.raft.store();
        let audit = crate::snapshot_records::audit(&self.credentials, &self.raft, &store, &source);
        if let Err(status) = audit.await {
            tracing::info!(
                repository = name,
                error = status.message(),
                "cannot list a backup repository"
            );
        }
    }

    async fn route_address(&self, call: &WebhookCall) -> Result<(), NotifyError> {
        Ok(crate::floating_addresses::post(call).await?)
    }

    async fn notify(&self, notifier: &Notifier, batch: &Batch) -> Result<(), NotifyError> {
        alerts::send(&self.raft, notifier, batch).await
    }

    async fn delete_dns_record(&self, challenge: &DnsChallenge) -> Result<(), Failure> {
        crate::certificates::dns::delete(challenge).await
    }

    async fn obtain(&self, attempt: &Attempt) -> Result<IssuedCertificate, Failure> {
        self.issuer.obtain(attempt).await
    }

    async fn renewal_info(&self, chain: &str) -> Suggestion {
        self.issuer.renewal_info(chain).await
    }
}

#[cfg(test)]
mod tests;
