//! Checks backup repositories through the nodes. The rules are in [`check`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use shoal_core::backup::check::{self, Outcome};
use shoal_core::backup::record::{self, Audit};
use shoal_core::rules::lookup;
use shoal_core::store::{Changes, Object, Store};
use shoal_proto::api::time::system_time;
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{BackupSource, CheckRepositoryRequest};
use tonic::Status;

use crate::ca::Credentials;
use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::raft::{Commit, Raft};
use crate::{node_client, snapshot_records};

/// Interval between looks at the schedules, while there are any.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Time after which a check fails, so that one node cannot hold up all other checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// Compares one repository with its record, and checks it.
pub(crate) async fn run(
    credentials: &Credentials,
    raft: &Raft,
    store: &Store,
    source: &BackupSource,
    read_all: bool,
) -> Outcome {
    // Another sample would probably miss the damage that is already known.
    let read_all = read_all || !check::status(store, &source.volume).damage.is_empty();
    let manager = credentials.current().identity().node;
    let call = async {
        snapshot_records::audit(credentials, raft, store, source).await?;

        let query = check::query(store, &check::sources(store, source)[0], manager);
        let (node, repository) =
            query.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let volume = lookup::volume(store, &source.volume);
        let with_wal = volume.is_ok_and(|volume| volume.backup.wal.is_some());
        let request = &CheckRepositoryRequest { repository: Some(repository), read_all, with_wal };
        let send = |channel| async move {
            VolumesClient::new(channel).check_repository(request.clone()).await
        };
        node_client::call(credentials, node, "/shoal.v1.Volumes/CheckRepository", send).await
    };

    match tokio::time::timeout(CHECK_TIMEOUT, call).await {
        Ok(Ok(response)) => Outcome::Checked(response.damage),
        Ok(Err(status)) => Outcome::Failed(status.message().to_owned()),
        Err(_) => Outcome::Failed(format!("the check timed out after {CHECK_TIMEOUT:?}")),
    }
}

/// Runs the scheduled checks and the audits, each one at a time. It has no timer while there are none.
pub(crate) struct CheckLoop {
    env: Arc<dyn Environment>,
    jobs: Jobs<(String, Outcome)>,
    audits: Jobs<()>,
    /// The last audit that this leader has started, by repository name.
    audited: BTreeMap<String, Audit>,
    has_schedules: bool,
    /// When the next check is due, unless a commit may have changed that.
    next_at: Option<SystemTime>,
}

impl CheckLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self {
            env: Arc::clone(env),
            jobs: Jobs::new(),
            audits: Jobs::new(),
            audited: BTreeMap::new(),
            has_schedules: false,
            next_at: None,
        }
    }

    /// Starts the next audit if none is running. Returns whether any audit was still to be started.
    fn start_audit(&mut self, store: &Store, repositories: &[check::Repository]) -> bool {
        self.audits.finished.clear();
        let mut pending = record::pending_audits(store, repositories);
        let started = std::mem::take(&mut self.audited);
        for audit in pending.extract_if(.., |audit| started.get(&audit.name) == Some(&*audit)) {
            self.audited.insert(audit.name.clone(), audit);
        }

        let next = pending
            .iter()
            .find(|audit| check::is_reachable(store, &audit.name) && record::can_audit(store));
        if let Some(audit) = next.filter(|_| !self.audits.is_running()) {
            self.audited.insert(audit.name.clone(), audit.clone());
            let env = Arc::clone(&self.env);
            let name = audit.name.clone();
            self.audits.start(async move { env.audit_backups(&name).await });
        }
        !pending.is_empty()
    }
}

impl Loop for CheckLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let mut changes = Changes::default();
        let time = now.context.now;
        if let Some((name, outcome)) = self.jobs.finished.first() {
            check::record(store, name, outcome, &now.context, &mut changes);
            return Step::new(changes, Some(now.uptime));
        }
        if self.next_at.is_some_and(|at| time < at) {
            return Step::sleep_until(now.uptime + POLL_INTERVAL);
        }

        let mut all = check::repositories(store);
        let has_audits = self.start_audit(store, &all);
        all.retain(check::Repository::is_scheduled);
        all.sort_by_cached_key(check::Repository::due_at);
        self.has_schedules = !all.is_empty();
        self.next_at = all.first().and_then(check::Repository::due_at).filter(|_| !has_audits);

        for repository in all {
            // The schedule begins now if it is new or the clock was set back.
            if repository.status.scheduled_at.is_none_or(|at| system_time(&at) > time) {
                check::record(
                    store,
                    &repository.name,
                    &Outcome::Scheduled,
                    &now.context,
                    &mut changes,
                );
            } else if !self.jobs.is_running()
                && repository.due_at().is_some_and(|at| at <= time)
                && check::is_reachable(store, &repository.name)
            {
                let env = Arc::clone(&self.env);
                let name = repository.name;
                self.jobs.start(async move {
                    let outcome = env.check_backups(&name).await;
                    (name, outcome)
                });
            }
        }
        Step::new(changes, self.has_schedules.then(|| now.uptime + POLL_INTERVAL))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        let is_relevant = commit.touches(|object| match object {
            Object::Volume(volume) => volume.backup.succeeded_at.is_some(),
            _ => matches!(object, Object::Stack(_) | Object::Cluster(_) | Object::BackupRun(_)),
        });
        if is_relevant {
            self.next_at = None;
        }
        // While there are schedules, the poll timer causes the next step. An upgrade or a resume
        // changes the cluster, and its audits should not wait.
        (is_relevant && !self.has_schedules)
            || commit.touches(|object| matches!(object, Object::Cluster(_)))
    }

    fn resync(&mut self, _: &Store) {
        self.next_at = None;
    }

    fn committed(&mut self, _: Option<&Commit>) {
        self.jobs.finished.clear();
    }

    fn poll_jobs(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // `|` does not short-circuit, so both sets of jobs are polled.
        let is_ready = self.jobs.poll(context).is_ready() | self.audits.poll(context).is_ready();
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }
}
