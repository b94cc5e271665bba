//! Runs the product's leader loops on the virtual clock. The loops are polled on the simulation's
//! thread, without an async runtime, and only [`Loops::run`] and Raft can wake them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use shoal_core::alert::outbox::Batch;
use shoal_core::backup::check;
use shoal_core::backup::run::RunError;
use shoal_core::dispatch::liveness::Liveness;
use shoal_core::git_source::image_update::CheckOutcome;
use shoal_core::image::locations::ContentKey;
use shoal_core::ingress::certificates::{Attempt, Failure, IssuedCertificate};
use shoal_core::ingress::floating_address::WebhookCall;
use shoal_core::store::{Change, Node, Notifier, Origin, Store};
use shoal_lock::{Mutex, MutexGuard};
use shoal_manager::loops::{self, Environment, NotifyError};
use shoal_manager::raft::{
    Command, Commit, MemberChange, Members, ProposeError, PublishedState, Reply,
};
use shoal_proto::v1::{
    BackupRun, CheckImageTagRequest, DnsChallenge, ImagePlatforms, InspectRemoteImageRequest,
    KeyPairPem, SavedState,
};
use tokio::sync::oneshot;

use super::{FAULT_DURATION, HostId, Rng, Time, World};

/// Short, so that certificates are renewed during a run.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(30);

/// The loops of one leader.
pub(super) struct Loops {
    env: Arc<SimEnvironment>,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

struct SimEnvironment {
    published: PublishedState,
    liveness: Mutex<Liveness>,
    state: Mutex<State>,
}

struct State {
    uptime: Time,
    clock: SystemTime,
    rng: Rng,
    /// Dropping a sender ends its sleep.
    timers: BTreeMap<Time, Vec<oneshot::Sender<()>>>,
    /// Commands that the Raft member has not received yet.
    commands: Vec<Command>,
    unreachable: BTreeSet<u64>,
}

impl Loops {
    pub(super) fn new(published: PublishedState, rng: Rng) -> Self {
        let state = Mutex::new(State {
            uptime: Time::ZERO,
            clock: SystemTime::UNIX_EPOCH,
            rng,
            timers: BTreeMap::new(),
            commands: Vec::new(),
            unreachable: BTreeSet::new(),
        });
        let env = Arc::new(SimEnvironment { published, liveness: Mutex::default(), state });
        Self { env, running: FuturesUnordered::new() }
    }

    pub(super) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.env.liveness.lock()
    }

    /// Records which voters the leader on `host` cannot reach.
    pub(super) fn observe_network(&self, host: HostId, world: &World) {
        let mut voters = self.env.published.members().voters;
        voters.retain(|id| {
            !world.hosts_of_members.get(id).is_some_and(|to| world.network.reaches(host, *to))
        });
        self.env.state.lock().unreachable = voters;
    }

    /// Advances the clocks and runs the loops that are due. Returns their commands for Raft.
    pub(super) fn run(&mut self, uptime: Time, clock: SystemTime) -> Vec<Command> {
        let mut state = self.env.state.lock();
        (state.uptime, state.clock) = (uptime, clock);
        while let Some(due) = state.timers.first_entry().filter(|first| *first.key() <= uptime) {
            due.remove();
        }
        drop(state);
        if self.running.is_empty() {
            let env: Arc<dyn Environment> = self.env.clone();
            self.running.extend(loops::all(&env, Duration::ZERO));
        }
        // As in the product, all loops restart if one has returned.
        if self.running.poll_next_unpin(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.running.clear();
        }
        std::mem::take(&mut self.env.state.lock().commands)
    }
}

impl SimEnvironment {
    async fn request<T>(
        &self,
        command: impl FnOnce(Reply<T>) -> Command,
    ) -> Result<T, ProposeError> {
        let (reply, response) = oneshot::channel();
        self.state.lock().commands.push(command(reply));
        response.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Simulates a slow request to a server outside the cluster. Returns whether it has succeeded.
    async fn call_server(&self) -> bool {
        let duration = self.state.lock().rng.millis(10, 3000);
        self.sleep_until(self.uptime() + duration).await;
        self.uptime() >= FAULT_DURATION || self.state.lock().rng.chance(70)
    }
}

#[tonic::async_trait]
impl Environment for SimEnvironment {
    fn now(&self) -> SystemTime {
        self.state.lock().clock
    }

    fn uptime(&self) -> Duration {
        self.state.lock().uptime
    }

    async fn sleep_until(&self, uptime: Duration) {
        let (timer, expired) = oneshot::channel();
        self.state.lock().timers.entry(uptime).or_default().push(timer);
        let _ = expired.await;
    }

    fn random(&self) -> u128 {
        self.state.lock().rng.bits()
    }

    fn raft(&self) -> &PublishedState {
        &self.published
    }

    async fn propose(&self, changes: Vec<Change>) -> Result<Commit, ProposeError> {
        self.request(|reply| Command::Propose { changes, origin: Origin::default(), reply }).await
    }

    async fn caught_up(&self) -> Result<BTreeSet<u64>, ProposeError> {
        self.request(|reply| Command::CaughtUp { reply }).await
    }

    async fn change_members(&self, change: MemberChange) -> Result<Members, ProposeError> {
        self.request(|reply| Command::ChangeMembers { change, reply }).await
    }

    fn transfer_leadership(&self, to: u64) {
        self.state.lock().commands.push(Command::Transfer { to });
    }

    /// Disk stalls are not simulated.
    fn is_responsive(&self) -> bool {
        true
    }

    fn unreachable_managers(&self) -> BTreeSet<u64> {
        self.state.lock().unreachable.clone()
    }

    fn is_image_missing(&self, _: &Store, _: ContentKey) -> bool {
        false
    }

    /// Simulated nodes bind no ports.
    fn ports_reported_through(&self, _: &Node) -> u64 {
        u64::MAX
    }

    fn liveness(&self) -> &Mutex<Liveness> {
        &self.liveness
    }

    async fn audit_backups(&self, _: &str) {}

    async fn check_backups(&self, _: &str) -> check::Outcome {
        match self.call_server().await {
            true => check::Outcome::Checked(String::new()),
            false => check::Outcome::Failed("the repository is down".to_owned()),
        }
    }

    async fn check_image(&self, _: CheckImageTagRequest) -> CheckOutcome {
        if !self.call_server().await {
            return CheckOutcome::Failed("the registry is down".to_owned());
        }
        let digest = format!("sha256:{:064x}", 1);
        CheckOutcome::Resolved(shoal_proto::v1::CheckImageTagResponse {
            digest,
            ..Default::default()
        })
    }

    async fn look_up_platforms(&self, request: InspectRemoteImageRequest) -> Vec<ImagePlatforms> {
        vec![ImagePlatforms { image: request.reference, platforms: Vec::new() }]
    }

    async fn probe_backups(&self, _: &Store) -> Result<(), RunError> {
        Ok(())
    }

    async fn save_state(&self, _: &Store, _: &BackupRun) -> Result<SavedState, RunError> {
        let saved = self.call_server().await.then(SavedState::default);
        saved.ok_or_else(|| RunError::Save("the repository is down".to_owned()))
    }

    async fn route_address(&self, _: &WebhookCall) -> Result<(), NotifyError> {
        if self.call_server().await { Ok(()) } else { Err("the webhook is down".into()) }
    }

    async fn notify(&self, _: &Notifier, _: &Batch) -> Result<(), NotifyError> {
        if self.call_server().await { Ok(()) } else { Err("the endpoint is down".into()) }
    }

    async fn delete_dns_record(&self, _: &DnsChallenge) -> Result<(), Failure> {
        let failure = Failure::temporary("the provider is down");
        if self.call_server().await { Ok(()) } else { Err(failure) }
    }

    async fn obtain(&self, attempt: &Attempt) -> Result<IssuedCertificate, Failure> {
        if !self.call_server().await {
            return Err(Failure::temporary("the CA is down"));
        }
        let pem = KeyPairPem { chain: attempt.host.clone(), key: self.random().to_string() };
        let not_after = self.now() + CERTIFICATE_VALIDITY;
        Ok(IssuedCertificate { pem, issuer: "sim".to_owned(), not_after, dns_provider: None })
    }
}
