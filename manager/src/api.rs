//! The control API: serves cluster state, and validates each write and commits it as one change
//! set.

mod alerts;
mod audit;
mod backup_checks;
mod backup_policy;
mod backup_runs;
mod canary;
mod change_size;
mod cluster;
mod consent;
mod control;
mod dns_providers;
mod edge;
pub(crate) mod error;
mod events;
mod floating_addresses;
mod git_sources;
mod image_updates;
mod info;
mod ingress;
mod labels;
mod lists;
mod logs;
mod maintenance;
pub(crate) mod networks;
mod nodes;
mod operations;
mod paging;
mod platforms;
mod recovery;
mod restore_point;
mod rollout;
mod route_check;
mod run_state;
mod secrets_configs;
mod server;
mod services;
mod shutdown;
mod stack_admission;
mod stack_clone;
mod stack_history;
mod stack_restore;
mod stack_size;
mod stacks;
pub(crate) mod tokens;
mod turns;
mod users;
mod volume_operations;
mod volume_restore;
mod volume_snapshots;
mod volumes;
mod wal_archive;
mod watch;
mod writers;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::access::oidc::required;
use shoal_core::access::{Policy, StackScope, placement};
use shoal_core::clock_random::Context;
use shoal_core::conflict::admission::Replacement;
use shoal_core::consequence::ImageVolumes;
use shoal_core::dispatch::rate_limit::Limiter;
use shoal_core::rules::origin::Origin;
use shoal_core::store::{Changes, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::Author;
use shoal_rpc::auth::{LOCAL_ADDRESS, User};
use shoal_spawn::OpaqueArc;
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;
use tonic::{Request, Status};

pub use info::NodeInfo;
pub(crate) use server::AttributedApi;

use self::consent::Intent;
use crate::ca::Credentials;
use crate::dispatcher::Dispatcher;
use crate::git::GitHandle;
use crate::join::NodeCa;
use crate::logs::LogBroker;
use crate::raft::Raft;
use crate::{linearizable_read, transaction};

/// Request metadata key that selects the read consistency.
const READ_CONSISTENCY_KEY: &str = "shoal-read";
/// Metadata value that allows reading this manager's local state, even during a partition.
const STALE: &str = "stale";
/// How long a request waits for a node to report a recent change, such as a new volume.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the removal of a network, secret or config waits for the tasks of removed services.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of queues over which the writes of deployers are spread.
const DEPLOYER_QUEUES: usize = 16;

/// The control API service. Clones share their state.
#[derive(Clone)]
pub(crate) struct Api {
    shared: OpaqueArc<Shared>,
    /// The requesting user.
    user: Option<User>,
    intent: Intent,
}

/// The node on which the API runs.
pub(crate) struct LocalNode {
    pub(crate) id: NodeId,
    pub(crate) info: NodeInfo,
    pub(crate) address: Receiver<String>,
}

struct Shared {
    raft: Raft,
    broker: Arc<LogBroker>,
    dispatcher: Dispatcher,
    watch_feed: watch::SharedFeed,
    node: NodeId,
    info: NodeInfo,
    /// The advertised address of the local node.
    address: Receiver<String>,
    git: Option<GitHandle>,
    join: NodeCa,
    credentials: Credentials,
    /// Serializes a deployer's writes, so that concurrent writes cannot each use the same quota.
    deployer_queues: [Semaphore; DEPLOYER_QUEUES],
    /// Orders the writes to existing tokens. See [`Api::change_token`].
    token_writes: Semaphore,
    /// The origin of the limiter's times, and the limiter for users' writes to their own record.
    self_service: (std::time::Instant, shoal_lock::Mutex<Limiter<String>>),
    /// The requests that wait for other operations.
    waiters: shoal_lock::Mutex<turns::Waiters>,
}

impl Api {
    pub(crate) fn new(
        raft: Raft,
        dispatcher: Dispatcher,
        LocalNode { id: node, info, address }: LocalNode,
        git: Option<GitHandle>,
        join: NodeCa,
        credentials: Credentials,
    ) -> Self {
        Self {
            shared: OpaqueArc::new(Shared {
                raft,
                broker: dispatcher.log_broker(),
                dispatcher,
                watch_feed: watch::SharedFeed::default(),
                node,
                info,
                address,
                git,
                join,
                credentials,
                deployer_queues: std::array::from_fn(|_| Semaphore::new(1)),
                token_writes: Semaphore::new(1),
                self_service: (std::time::Instant::now(), shoal_lock::Mutex::default()),
                waiters: shoal_lock::Mutex::default(),
            }),
            user: None,
            intent: Intent::default(),
        }
    }

    /// Returns a handle that acts on behalf of `user`.
    pub(crate) fn with_user(&self, user: Option<User>) -> Self {
        Self { shared: self.shared.clone(), user, intent: self.intent.clone() }
    }

    fn author(&self) -> Option<&Author> {
        self.user.as_ref().map(|user| &user.author)
    }

    /// Checks that the user may make `changes`. See [`Policy::authorize_changes`].
    fn authorize_changes(&self, store: &Store, changes: &mut Changes) -> Result<(), Status> {
        match self.user.as_ref().filter(|user| !user.is_admin()) {
            Some(user) => Policy::new(store, &user.access)
                .for_user(&user.author.user)
                .authorize_changes(changes)
                .map_err(|denied| error::denied_status(denied, user)),
            None => Ok(()),
        }
    }

    /// Checks the user's permissions, the size limits and the settings of containers, for a change
    /// and for its plan alike.
    fn check_changes(&self, store: &Store, changes: &mut Changes) -> Result<(), Status> {
        self.authorize_changes(store, changes)?;

        // Whatever the cluster has stored can be brought back.
        let is_from_store = matches!(
            self.intent.call.origin,
            Origin::Rollback | Origin::AutomaticRollback | Origin::Restore | Origin::Clone
        );
        if !is_from_store && !self.intent.is_cancel {
            shoal_core::deploy::check_sizes(store, changes)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
        }

        // A user who asks for a revision that cannot start can choose another one.
        let is_chosen = !is_from_store || self.intent.call.origin == Origin::Rollback;
        if is_chosen && !self.intent.is_cancel {
            shoal_core::deploy::check_startable(store, changes)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        change_size::check(changes)
    }

    /// Returns the stacks that the user may see.
    fn scope<'a>(&'a self, store: &'a Store) -> StackScope<'a> {
        StackScope::new(store, self.user.as_ref().map(|user| &user.access))
    }

    /// Checks the rules about access that also bind admins.
    fn check_access_settings(&self, store: &Store, changes: &Changes) -> Result<(), Status> {
        let is_local = self.author().is_some_and(|author| author.address == LOCAL_ADDRESS);
        required::check_changes(store, is_local, changes)
            .map_err(|error| Status::permission_denied(error.to_string()))
    }

    /// Returns a linearizable snapshot that includes everything committed before the call.
    async fn store(&self) -> Result<Store, Status> {
        linearizable_read::barrier(&self.shared.raft).await
    }

    /// Returns a linearizable snapshot, or the local state if the request allows stale reads.
    async fn store_for<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        if allows_stale(request)? { Ok(self.shared.raft.store()) } else { self.store().await }
    }

    /// Waits briefly until `is_reported` holds. The caller must check the condition again.
    async fn await_report(&self, is_reported: impl Fn(&Store) -> bool) {
        let _ =
            tokio::time::timeout(REPORT_TIMEOUT, self.shared.raft.store_until(is_reported)).await;
    }

    /// Waits for the removal of the services that `users` names, if all of them are being removed.
    /// Clients remove a network or secret right after its services, while their tasks still stop.
    async fn await_removed_users(&self, users: impl FnOnce(&Store) -> Vec<String>) {
        let raft = &self.shared.raft;
        let users = users(&raft.store());
        let removing = |store: &Store| {
            let services = users.iter().filter_map(|name| store.service_by_name(name));
            services.filter(|service| service.removing).count()
        };
        if removing(&raft.store()) == users.len() {
            let removed = raft.store_until(|store| removing(store) == 0);
            let _ = tokio::time::timeout(REMOVAL_TIMEOUT, removed).await;
        }
    }

    /// Applies the stack label of the object that `changes` writes. Labels of other users than
    /// admins have no effect.
    fn join_labeled_stack(
        &self,
        store: &Store,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), Status> {
        if self.user.as_ref().is_some_and(|user| !user.is_admin()) {
            return Ok(());
        }
        shoal_core::deploy::join_labeled_stack(store, context, changes)
            .map_err(error::deploy_status)
    }

    /// Runs [`Self::change`] after the earlier writes to tokens. Otherwise, the holder of a token
    /// could make its revocation fail with conflicts by logging in continuously.
    async fn change_token<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<(T, Store), Status> {
        let _permit = self.shared.token_writes.acquire().await;
        self.change(decide).await
    }

    /// Works like [`Self::change_with_warnings`], for an RPC whose response has no warnings.
    async fn change<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<(T, Store), Status> {
        let ((decided, _), store) = self.change_with_warnings(None, decide).await?;
        Ok((decided, store))
    }

    /// Runs `decide` on the latest state and commits its changes once it is their turn. Fails if the
    /// user lacks a permission or has not accepted a consequence, or if another operation stays in
    /// the way. Also returns the warnings about the other consequences.
    async fn change_with_warnings<T>(
        &self,
        images: Option<&ImageVolumes>,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<((T, Vec<String>), Store), Status> {
        let mut place = self.place();
        let committed = self.in_turn(&mut place, images, decide, |_| ()).await?;
        place.finish();

        let Granted { decided, warnings, store, concluded: () } = committed;
        Ok(((decided, warnings), store))
    }

    /// Judges the changes of `decide` until they are granted or refused. Commits what `conclude`
    /// leaves of the granted changes.
    async fn in_turn<T, C>(
        &self,
        place: &mut turns::Place<'_>,
        images: Option<&ImageVolumes>,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
        conclude: impl Fn(&mut Changes) -> C,
    ) -> Result<Granted<T, C>, Status> {
        loop {
            let attempt = self.transact(|store, context, changes| {
                place.check_open(store)?;
                let mut replacement = Replacement::new(store);
                loop {
                    let store = &replacement.store().clone();
                    let decided = decide(store, context, changes)?;
                    self.check_changes(store, changes)?;
                    self.check_access_settings(store, changes)?;
                    let verdict = self.review(store, changes, images)?;
                    let warnings = verdict.accept().map_err(|required| self.refusal(&required))?;

                    match place.admit(store, &mut replacement, context, changes)? {
                        turns::Admission::Replacing => {}
                        turns::Admission::Delayed(delay) => {
                            return Ok(ControlFlow::Continue(delay));
                        }
                        turns::Admission::Granted => {
                            self.add_records(store, context, changes);
                            self.follow_grants(store, context, changes)?;
                            replacement.include_in(changes);
                            return Ok(ControlFlow::Break((decided, warnings, conclude(changes))));
                        }
                    }
                }
            });

            let (outcome, store) = attempt.await?;
            match outcome {
                ControlFlow::Continue(delay) => place.wait(delay, store).await?,
                ControlFlow::Break((decided, warnings, concluded)) => {
                    return Ok(Granted { decided, warnings, concluded, store });
                }
            }
        }
    }

    /// Adds what the cluster records about a user's `changes`.
    fn add_records(&self, store: &Store, context: &Context<'_>, changes: &mut Changes) {
        let author = self.author();
        shoal_core::stack::history::drift::record_edits(store, author, context, changes);
        shoal_core::stack::history::markers::record_request(store, author, context, changes);
        shoal_core::git_source::suspend_for_revoked_tokens(store, context, changes);
        shoal_core::access::source_access::record_former_deployers(store, context, changes);
        if let Some(author) = author {
            shoal_core::volume_operation::record_author(store, &author.user, changes);
        }
    }

    /// Applies an admin's change of placement constraints to the affected services.
    fn follow_grants(
        &self,
        store: &Store,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Result<(), Status> {
        if !self.user.as_ref().is_some_and(User::is_admin) {
            return Ok(());
        }
        placement::follow_grants(store, context, changes)
            .map_err(|denied| Status::failed_precondition(denied.describe_for_admin()))
    }

    /// Runs `decide` on the latest state and commits its changes, retrying on conflicts.
    async fn transact<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<(T, Store), Status> {
        let _permit = match self.user.as_ref().filter(|user| !user.is_admin()) {
            Some(user) => {
                // Users with the same stacks share a queue.
                let hash = shoal_proto::stable_hash(user.access.stacks.join(","));
                Some(self.shared.deployer_queues[hash as usize % DEPLOYER_QUEUES].acquire().await)
            }
            None => None,
        };
        transaction::commit_for(self.author(), &self.shared.raft, self.store().await?, decide).await
    }
}

/// The result of [`Api::in_turn`].
struct Granted<T, C> {
    decided: T,
    /// The consequences that need no consent, or have it.
    warnings: Vec<String>,
    concluded: C,
    /// The state after the commit, or the state of the decision if nothing was committed.
    store: Store,
}

/// Returns whether the request accepts this manager's local state, even during a partition.
fn allows_stale<T>(request: &Request<T>) -> Result<bool, Status> {
    match request.metadata().get(READ_CONSISTENCY_KEY) {
        None => Ok(false),
        Some(value) if value == STALE => Ok(true),
        Some(value) => Err(Status::invalid_argument(format!(
            "invalid {READ_CONSISTENCY_KEY} value {value:?}: use {STALE:?} or omit it"
        ))),
    }
}

/// Refuses a request whose client must be upgraded first.
fn too_old(error: shoal_core::rules::version::ClientTooOld) -> Status {
    Status::failed_precondition(error.to_string())
}
