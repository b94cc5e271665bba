//! Tests of the leader's side of a continuous backup, with the reports of a simulated node.

mod forged_log;

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    BackupRepository, BackupRunPhase, ContinuousBackup, PayloadKind, PayloadSpec,
    ReportVolumeStepRequest, ReportWalRequest, RestoreWindow, RestoreWindowState as State,
    SavedSnapshot, StackSpec, StackVolume, VolumeSnapshot, VolumeState, WalChain, WalCursor,
};
use shoal_proto::volume::wal::SigningKey;

use super::*;
use crate::backup::{BackupScheduler, begin, record, run};
use crate::secrets_configs;
use crate::store::BackupRun;
use crate::testing::{Cluster, node, stack, stack_spec};
use crate::volume::wal::time_of;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn key(number: u8) -> SigningKey {
    SigningKey::from_seed([number; 32])
}

/// A cluster whose first node has the volume `data`, and the snapshots in its repository.
struct Site {
    cluster: Cluster,
    listed: Vec<VolumeSnapshot>,
    position: u64,
    /// The key of the running backup.
    key: SigningKey,
}

impl Site {
    fn new() -> Self {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        cluster.put(node(2));
        cluster.commit(|store, context, changes| {
            let secret = PayloadSpec {
                name: "key".into(),
                kind: PayloadKind::Secret.into(),
                ..Default::default()
            };
            secrets_configs::create(store, secret, b"password", context, changes).unwrap();
            let mut volume = Volume::new("data", context);
            volume.relocate(&node(1), volume.copy_id.clone(), VolumeState::Ready);
            changes.create(context, volume);
        });
        let mut site = Self { cluster, listed: Vec::new(), position: 0, key: key(1) };
        site.declare(|_| {});
        site
    }

    fn declare(&mut self, edit: fn(&mut BackupPolicy)) {
        let repository = BackupRepository {
            location: "/backups".into(),
            password_secret: "key".into(),
            ..Default::default()
        };
        let mut policy = BackupPolicy {
            repository: Some(repository),
            pause: true,
            keep: [("last".to_owned(), 1)].into(),
            continuous: ContinuousBackup::Postgres.into(),
            ..BackupPolicy::default()
        };
        edit(&mut policy);

        let volume =
            StackVolume { name: "data".into(), backup: Some(policy), ..StackVolume::default() };
        let mut app = self
            .cluster
            .store
            .stack_by_name("app")
            .map_or_else(|| stack(1, "app"), |old| Stack::clone(old));
        app.spec = Arc::new(StackSpec { volumes: vec![volume], ..stack_spec("app", &[]) });
        self.cluster.put(app);
        self.reconcile();
    }

    fn volume(&self) -> Volume {
        Volume::clone(self.cluster.store.volume_by_name("data").unwrap())
    }

    fn reconcile(&mut self) {
        self.cluster.commit(|store, context, changes| {
            BackupScheduler::default().run(store, context, changes)
        });
    }

    /// Lets time pass, and reports from node `number` that `chain` is saved up to the present.
    fn report_from(
        &mut self,
        number: u128,
        elapsed: Duration,
        chain: &str,
        edit: fn(&mut ReportWalRequest),
    ) {
        self.cluster.now += elapsed;
        self.position += 8;
        let volume = self.volume();
        let mut report = ReportWalRequest {
            volume_id: volume.id.to_string(),
            copy_id: volume.copy_id,
            location: "/backups/data".to_owned(),
            signer: self.key.public_key(),
            chains: vec![WalChain {
                id: chain.to_owned(),
                cursor: Some(WalCursor { end: self.position, ..WalCursor::default() }),
                saved_until: Some(timestamp(self.cluster.now)),
                ..WalChain::default()
            }],
            ..ReportWalRequest::default()
        };
        edit(&mut report);
        self.cluster.commit(|store, context, changes| {
            record_report(store, node(number).id, &report, context, changes)
        });
        self.reconcile();
    }

    fn report(&mut self, elapsed: Duration, chain: &str) {
        self.report_from(1, elapsed, chain, |_| {});
    }

    /// Ends the runs that the leader has started. Returns whether there were any.
    fn end_runs(&mut self) -> bool {
        self.cluster.commit(|store, context, changes| {
            for record in run::unfinished(store) {
                let mut ended = BackupRun::clone(record);
                ended.run.set_phase(BackupRunPhase::Succeeded);
                ended.run.ended_at = Some(context.stamp());
                changes.update(context, ended);
            }
            !changes.is_empty()
        })
    }

    /// Takes a snapshot as a node does, and deletes those that the leader lets expire.
    fn back_up(&mut self) {
        let volume = self.volume();
        self.cluster.commit(|store, context, changes| {
            let policy = backup_policy::effective(store, &volume, None).unwrap();
            begin(store, volume.clone(), policy, "", context, changes).unwrap();
        });
        let operation = self.volume().operation.unwrap();
        let id = format!("{:032x}", self.position);
        self.listed.push(VolumeSnapshot {
            id: id.clone(),
            created_at: Some(timestamp(self.cluster.now)),
            instance: operation.jobs["data"].instance.clone(),
            wal_base: operation.jobs["data"].wal_base.clone(),
            ..VolumeSnapshot::default()
        });

        let report = ReportVolumeStepRequest {
            operation_id: operation.id,
            phase: operation.phase,
            saved: Some(SavedSnapshot { volume: "data".into(), id, listed: self.listed.clone() }),
            ..ReportVolumeStepRequest::default()
        };
        let expiry = self.cluster.commit(|store, context, changes| {
            record::record_volume_snapshot(store, node(1).id, &report, context, changes).unwrap()
        });
        self.listed
            .retain(|snapshot| expiry.expired.iter().all(|expired| expired.id != snapshot.id));
        let ended = Volume { operation: None, ..self.volume() };
        self.cluster.put(ended);
    }

    /// Reports a chain, and takes the base that the leader must ask for.
    fn open_window(&mut self, chain: &str) {
        self.report(MINUTE, chain);
        assert!(self.end_runs(), "a new chain needs a base");
        self.back_up();
        self.report(MINUTE, chain);
    }

    fn window(&self) -> RestoreWindow {
        verdict(&self.cluster.store, &self.volume(), self.cluster.now).unwrap()
    }

    fn report_gap(&mut self) {
        self.report_from(1, MINUTE, "", |report| {
            report.chains.clear();
            report.gap_reason = "too fast".to_owned();
        });
    }
}

#[test]
fn window_opens_with_the_first_base_and_is_behind_without_reports() {
    let mut site = Site::new();
    assert_eq!(site.window().state(), State::Starting);
    assert!(!site.end_runs(), "a base before the first upload would belong to no chain");

    site.open_window("a");
    let window = site.window();
    let [interval] = &window.intervals[..] else { panic!("{window:?}") };
    assert_eq!(window.state(), State::Current);
    assert!(
        time_of(interval.start) >= site.cluster.now - MINUTE
            && time_of(interval.end) <= site.cluster.now
    );
    assert!(!site.end_runs());

    // A client that reloads after `valid_for` sees each change that the clock causes.
    let valid_for = |window: &RestoreWindow| {
        shoal_proto::api::time::std_duration(window.valid_for.as_ref().unwrap())
    };
    site.cluster.now += valid_for(&window);
    assert_eq!(site.window().state(), State::Current);
    site.cluster.now += MINUTE;
    assert_eq!((site.window().state(), site.window().intervals), (State::Behind, window.intervals));

    while site.window().valid_for.is_some() {
        assert_eq!(site.window().intervals.len(), 1);
        site.cluster.now += valid_for(&site.window()) + MINUTE / 60;
    }
    assert_eq!(site.window().intervals, []);
}

#[test]
fn gap_gets_a_base_at_once_but_then_at_most_hourly() {
    let mut site = Site::new();
    site.open_window("a");
    site.report_gap();
    site.open_window("b");
    assert_eq!(site.window().intervals.len(), 2);

    site.report_gap();
    site.report(MINUTE, "c");
    assert!(!site.end_runs());
    assert!(site.window().state() == State::Behind && site.window().detail.contains("no base"));
    site.report(60 * MINUTE, "c");
    assert!(site.end_runs());
}

#[test]
fn retention_keeps_the_bases_of_a_week_and_the_one_before() {
    let mut site = Site::new();
    site.open_window("a");
    for hours in (6..=20 * 24).step_by(6) {
        site.report(DAY / 4, "a");
        site.back_up();

        let age =
            site.cluster.now.duration_since(time_of(site.window().intervals[0].start)).unwrap();
        let expected = (DAY / 24 * hours).min(7 * DAY) - MINUTE..=8 * DAY;
        assert!(expected.contains(&age) && site.listed.len() <= 10, "after {hours} hours: {age:?}");

        let assigned = assignments(&site.cluster.store, node(1).id).remove(0);
        let oldest = site
            .listed
            .iter()
            .find(|base| time_of(base.created_at) + age + MINUTE > site.cluster.now);
        assert_eq!(assigned.needed.first(), oldest.unwrap().wal_base.as_ref());
    }
}

#[test]
fn base_is_renewed_after_a_week_without_a_schedule() {
    let mut site = Site::new();
    site.open_window("a");
    site.report(6 * DAY, "a");
    assert!(!site.end_runs());
    site.report(DAY, "a");
    assert!(site.end_runs());
}

#[test]
fn window_shrinks_when_its_log_or_its_base_is_gone() {
    let mut site = Site::new();
    site.open_window("a");
    site.report_from(1, MINUTE, "a", |report| report.lost_chains = vec!["a".to_owned()]);
    assert_eq!(site.window().intervals, []);

    let mut site = Site::new();
    site.open_window("a");
    let ids = [site.listed[0].id.clone()];
    site.cluster.commit(|store, context, changes| {
        record::release(store, "/backups/data", &ids, context, changes)
    });
    assert_eq!(site.window().intervals, []);
}

#[test]
fn only_the_node_with_the_current_copy_is_assigned_and_believed() {
    let mut site = Site::new();
    site.open_window("a");
    let before = site.volume().backup.wal;
    site.report_from(2, MINUTE, "a", |report| report.problem = "forged".to_owned());
    site.report_from(2, MINUTE, "b", |_| {});
    site.report_from(1, MINUTE, "b", |report| report.copy_id.clear());
    site.report_from(1, MINUTE, "a", |report| report.location = "/elsewhere/data".to_owned());

    assert_eq!(site.volume().backup.wal, before);
    assert_eq!(assignments(&site.cluster.store, node(2).id), []);
}

#[test]
fn window_of_replaced_data_ends_with_its_replacement() {
    let mut site = Site::new();
    site.open_window("a");
    site.cluster.now += MINUTE;
    let replaced_at = timestamp(site.cluster.now);
    let mut volume = site.volume();
    let copy_id = site.cluster.with(|_, context| volume.next_copy_id(&node(2), context));
    volume.relocate(&node(2), copy_id, VolumeState::Ready);
    site.cluster.put(volume);

    site.report_from(1, MINUTE, "a", |_| {});
    assert_eq!(site.window().intervals[0].end.unwrap().seconds, replaced_at.seconds);
}

#[test]
fn assignment_follows_the_policy() {
    type Edit = fn(&mut BackupPolicy);
    let cases: [(Edit, Option<usize>); 4] = [
        (|policy| policy.schedule = "@daily".into(), Some(1)),
        (|policy| policy.repository.as_mut().unwrap().location = "/new".into(), Some(0)),
        (|policy| policy.continuous = 0, None),
        (|policy| policy.repository = None, None),
    ];
    for (edit, chains) in cases {
        let mut site = Site::new();
        site.open_window("a");
        site.declare(edit);
        let assigned = assignments(&site.cluster.store, node(1).id);
        assert_eq!(assigned.first().map(|assignment| assignment.chains.len()), chains);
    }

    let mut site = Site::new();
    site.declare(|policy| policy.repository = None);
    assert!(site.window().detail.contains("ctl backup policy set"), "{:?}", site.window());
    assert_eq!(site.volume().backup.wal.unwrap().enabled_at, None);
}
