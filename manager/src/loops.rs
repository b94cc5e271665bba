//! The loops that run on the leader: their common shape, and the list of them.
//!
//! A loop decides synchronously, from a store to changes and a wake-up time. `driver` wakes it,
//! commits the changes and retries. A loop reaches clocks, randomness, Raft and the network only
//! through the [`Environment`], so that the simulation runs the same list deterministically.

mod backup_runs;
mod control;
pub(crate) mod driver;
mod jobs;
mod liveness;
mod recovery;
mod removals;
mod restores;
mod rollouts;
mod trace;

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use shoal_core::alert::Evaluator;
use shoal_core::alert::outbox::Batch;
use shoal_core::backup::check;
use shoal_core::backup::run::RunError;
use shoal_core::clock_random::Context;
use shoal_core::dispatch::liveness::Liveness;
use shoal_core::git_source::image_update::CheckOutcome;
use shoal_core::image::locations::ContentKey;
use shoal_core::ingress::certificates::renewal_info::Suggestion;
use shoal_core::ingress::certificates::{Attempt, Failure, IssuedCertificate};
use shoal_core::ingress::floating_address::WebhookCall;
use shoal_core::rules::traffic::Reports;
use shoal_core::store::{Change, Changes, Node, Notifier, Store};
use shoal_lock::Mutex;
use shoal_proto::v1::{
    BackupRun, CheckImageTagRequest, DnsChallenge, ImagePlatforms, InspectRemoteImageRequest,
    ReadProjectPathRequest, ReadProjectPathResponse, SavedState,
};

use crate::git::{GitHandle, StatusLoop, SyncLoop};
use crate::raft::{Commit, MemberChange, Members, ProposeError, PublishedState};
use crate::safe_defaults::SafeDefaultsLoop;
use crate::{
    alerts, backup_checks, ca_rotation, certificates, encryption, membership, platform_lookup,
};
pub(crate) use jobs::Jobs;

/// Creates the leader's loops. Each future runs one loop, and returns when leadership is lost.
///
/// Every ready node gets a full heartbeat timeout, plus `extra_grace`, to connect to this leader.
#[must_use]
pub fn all(env: &Arc<dyn Environment>, extra_grace: Duration) -> Vec<BoxFuture<'static, ()>> {
    let start =
        |name, body: Box<dyn Loop>, is_paused: driver::PauseRule| -> BoxFuture<'static, ()> {
            Box::pin(driver::run(name, body, is_paused, Arc::clone(env)))
        };
    // A restored cluster must not act for its original, so a loop pauses until the cluster is
    // resumed. Only a loop that changes nothing outside the cluster may run always.
    let unless_paused = |name, body: Box<dyn Loop>| start(name, body, Store::is_paused);
    let always = |name, body: Box<dyn Loop>| start(name, body, |_| false);
    let mut loops = vec![
        always("liveness", Box::new(liveness::LivenessLoop::new(env, extra_grace))),
        unless_paused("addresses", Box::new(crate::floating_addresses::AddressLoop::new(env))),
        always("control", Box::new(control::ControlLoop::new(env))),
        always("platforms", Box::new(platform_lookup::PlatformLoop::new(env))),
        unless_paused("image_updates", Box::new(crate::image_updates::ImageUpdateLoop::new(env))),
        unless_paused("file_updates", Box::new(crate::file_updates::FileUpdateLoop::new(env))),
        always("restores", Box::<restores::RestoreLoop>::default()),
        unless_paused("backups", Box::new(backup_runs::BackupRunLoop::new(env))),
        always("recovery", Box::new(recovery::RecoveryLoop)),
        start("rollouts", Box::new(rollouts::RolloutLoop::new(env)), Store::holds_tasks),
        always("membership", Box::new(membership::MembershipLoop::new(env))),
        always("alerts", Box::new(alerts::AlertLoop::new(env, Evaluator::default()))),
        unless_paused("backup_checks", Box::new(backup_checks::CheckLoop::new(env))),
        unless_paused("notifications", Box::new(alerts::delivery::DeliveryLoop::new(env))),
        always("archive", Box::<alerts::archive::PruneLoop>::default()),
        always("certificates", Box::new(certificates::CertificateLoop::new(env))),
        always("ca_rotation", Box::<ca_rotation::RotationLoop>::default()),
        always("encryption", Box::<encryption::EncryptionLoop>::default()),
        always("safe_defaults", Box::<SafeDefaultsLoop>::default()),
    ];
    if let Some(git) = env.git() {
        loops.push(unless_paused("git", Box::new(SyncLoop::new(env, git))));
        loops.push(unless_paused("commit_statuses", Box::<StatusLoop>::default()));
    }
    loops
}

/// Creates the loops of a leader that was started with its control loops paused. They complete
/// removals and report the problems of nodes.
pub(crate) fn paused(
    env: &Arc<dyn Environment>,
    extra_grace: Duration,
) -> Vec<BoxFuture<'static, ()>> {
    let removals = Box::new(removals::RemovalLoop::new(env, extra_grace));
    let mut loops = node_alerts(env);
    loops.push(Box::pin(driver::run("removals", removals, |_| false, Arc::clone(env))));
    loops
}

/// Creates the loops that raise and deliver alerts about nodes. They read no service or stack.
pub(crate) fn node_alerts(env: &Arc<dyn Environment>) -> Vec<BoxFuture<'static, ()>> {
    let alerts = Box::new(alerts::AlertLoop::new(env, Evaluator::for_nodes()));
    let delivery = Box::new(alerts::delivery::DeliveryLoop::new(env));
    vec![
        Box::pin(driver::run("alerts", alerts, |_| false, Arc::clone(env))),
        Box::pin(driver::run("notifications", delivery, Store::is_paused, Arc::clone(env))),
    ]
}

/// The reason why a notification was not delivered. It must not contain the notifier's URL.
pub type NotifyError = Box<dyn Error + Send + Sync>;

/// All I/O of the leader's loops. The manager and the simulation each implement it.
#[tonic::async_trait]
pub trait Environment: Send + Sync {
    /// Returns the wall-clock time.
    fn now(&self) -> SystemTime;
    /// Returns the monotonic time, on the same clock as the heartbeats in [`Self::liveness`].
    fn uptime(&self) -> Duration;
    /// Waits until [`Self::uptime`] has reached `uptime`.
    async fn sleep_until(&self, uptime: Duration);
    /// Returns 128 random bits.
    fn random(&self) -> u128;
    /// Runs a step of the loop with this name, where it cannot block anything else.
    async fn run_step(&self, _name: &'static str, step: Box<dyn FnOnce() + Send>) {
        step();
    }

    /// Returns the state of the local Raft member.
    fn raft(&self) -> &PublishedState;
    /// Commits `changes` atomically.
    async fn propose(&self, changes: Vec<Change>) -> Result<Commit, ProposeError>;
    /// Returns the members that have replicated all or nearly all of the log.
    async fn caught_up(&self) -> Result<BTreeSet<u64>, ProposeError>;
    /// Changes the Raft membership and waits until the change is applied.
    async fn change_members(&self, change: MemberChange) -> Result<Members, ProposeError>;
    /// Starts transferring leadership to a voter.
    fn transfer_leadership(&self, to: u64);
    /// Returns `false` while the local Raft member is stalled on its disk.
    fn is_responsive(&self) -> bool;
    /// Returns the Raft IDs of the voters to which this manager has no connection.
    fn unreachable_managers(&self) -> BTreeSet<u64>;

    /// Returns the heartbeats that the agent sessions record.
    fn liveness(&self) -> &Mutex<Liveness>;
    /// Calls `access` with the traffic reports of the nodes, and then tells the nodes which services
    /// are watched. Does nothing if this environment has no ingress.
    fn with_traffic(&self, _access: &mut dyn FnMut(&mut Reports)) {}
    /// Returns whether it is certain that no ready node has a manifest or index.
    fn is_image_missing(&self, store: &Store, image: ContentKey) -> bool;
    /// Returns the newest commit whose ports the node has tried and reported on.
    fn ports_reported_through(&self, node: &Node) -> u64;
    /// Resolves a tag that services follow, and vets its image.
    async fn check_image(&self, request: CheckImageTagRequest) -> CheckOutcome;
    /// Returns the handle for Git sources, unless this environment cannot run `git`.
    fn git(&self) -> Option<GitHandle> {
        None
    }
    /// Reads project paths on a node. The responses are in order, and may end early.
    async fn read_project_paths(
        &self,
        _node: shoal_proto::NodeId,
        _requests: Vec<ReadProjectPathRequest>,
    ) -> Vec<ReadProjectPathResponse> {
        Vec::new()
    }
    /// Looks up the platforms of an image.
    async fn look_up_platforms(&self, request: InspectRemoteImageRequest) -> Vec<ImagePlatforms>;
    /// Checks the backup repository with this name.
    async fn check_backups(&self, name: &str) -> check::Outcome;
    /// Compares the backup repository with this name with its record, if it can be read.
    async fn audit_backups(&self, name: &str);
    /// Checks that the location of the cluster's backup policy responds, if there is one.
    async fn probe_backups(&self, store: &Store) -> Result<(), RunError>;
    /// Writes `store` and the images of `run` to the backup repository.
    async fn save_state(&self, store: &Store, run: &BackupRun) -> Result<SavedState, RunError>;
    /// Asks the webhook to route a floating address to its holder.
    async fn route_address(&self, call: &WebhookCall) -> Result<(), NotifyError>;
    /// Sends `batch` to a notifier as one message.
    async fn notify(&self, notifier: &Notifier, batch: &Batch) -> Result<(), NotifyError>;
    /// Deletes the TXT record of a DNS-01 challenge, if it exists.
    async fn delete_dns_record(&self, challenge: &DnsChallenge) -> Result<(), Failure>;
    /// Obtains and verifies a certificate for the HTTP ingress.
    async fn obtain(&self, attempt: &Attempt) -> Result<IssuedCertificate, Failure>;
    /// Asks the ACME CA when to renew the certificate with this chain.
    async fn renewal_info(&self, _chain: &str) -> Suggestion {
        Suggestion::default()
    }
}

/// A loop of the leader. It steps once at the start, and then after a commit that concerns it, at
/// its wake-up time, and when one of its jobs has finished. No method may block.
pub(crate) trait Loop: Send {
    /// Decides what to change. `store` is that of the last observed commit. The driver then calls
    /// [`Self::committed`] or [`Self::rejected`], before it observes a commit or polls the jobs.
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step;

    /// Returns whether a step reads nothing that a deploy can make expensive. Such a loop steps on
    /// the async runtime, because it steps too often to change threads each time.
    fn is_trivial(&self) -> bool {
        false
    }

    /// Returns whether a commit requires a step. It sees every commit, so it must be cheap.
    fn observe(&mut self, _commit: &Commit) -> bool {
        false
    }

    /// Rebuilds what the loop derives from commits, at the start and after it has missed some.
    fn resync(&mut self, _store: &Store) {}

    /// Completes a successful step. `commit` is `None` if the step had no changes.
    fn committed(&mut self, _commit: Option<&Commit>) {}

    /// Handles changes that were decided on `store` and did not commit. Returns those to propose
    /// again at once. The driver repeats the step in any case.
    fn rejected(&mut self, _store: &Store, _changes: Vec<Change>, _: &ProposeError) -> Vec<Change> {
        Vec::new()
    }

    /// Advances the loop's [`Jobs`]. Returns `Ready` when one has finished.
    fn poll_jobs(&mut self, _context: &mut task::Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// The clocks and the random source for one step.
pub(crate) struct Now<'a> {
    pub(crate) context: Context<'a>,
    /// See [`Environment::uptime`].
    pub(crate) uptime: Duration,
}

impl Now<'_> {
    /// Converts a wall-clock deadline to an uptime. The result is at most `max_sleep` away, because
    /// the wall clock may be adjusted.
    pub(crate) fn uptime_at(&self, deadline: SystemTime, max_sleep: Duration) -> Duration {
        self.uptime + deadline.duration_since(self.context.now).unwrap_or_default().min(max_sleep)
    }
}

/// The result of a step.
#[derive(Default)]
pub(crate) struct Step {
    /// Changes to commit atomically.
    changes: Vec<Change>,
    /// Uptime at which to step again. Without it, the loop has no timer.
    wake_at: Option<Duration>,
}

impl Step {
    pub(crate) fn new(changes: Changes, wake_at: Option<Duration>) -> Self {
        Self { changes: changes.into_vec(), wake_at }
    }

    /// Returns a step that changes nothing and sets the timer.
    pub(crate) fn sleep_until(uptime: Duration) -> Self {
        Self { changes: Vec::new(), wake_at: Some(uptime) }
    }
}
