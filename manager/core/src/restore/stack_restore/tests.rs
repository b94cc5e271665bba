//! Restores a database and its client, which have volumes on two nodes. A new leader takes every
//! step.

mod exact_time;
mod unnamed_data;

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message;
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::{
    Access, BackupDump, BackupJob, BackupPolicy, BackupSummary, CloneStackRequest, ClusterState,
    ConsequenceKind, Dependency, DumpLoader, GitSecrets, HttpRoute, Mount, NodeState, OpenedRoutes,
    PayloadKind, PayloadReference, PayloadSpec, ReportVolumeStepRequest, RestartCondition,
    StackPayload, StackRestore, StackRestoreRecord, StackSpec, StackVolume, TaskState, UserRole,
    VolumeCopy,
};
use shoal_proto::{GitSourceId, NodeId, PROTOCOL_VERSION};

use super::*;
use crate::access::{Policy, Redaction};
use crate::control_loops::Control;
use crate::deploy::{deploy_stack, remove_stack};
use crate::restore::restore_point::{RestorePoint, VolumePoint};
use crate::restore::volume_restore::{Fill, fill};
use crate::stack::history::{self, Cause};
use crate::store::{self, GitSource, Meta, Node, Volume};
use crate::testing::{Cluster, declared, node, stack_spec};
use crate::volume_operation::{cancel, reachable_node, report, steps};

/// More steps than any scenario needs to converge.
pub(crate) const MAX_STEPS: usize = 60;

/// Returns a stack whose images and password have the given version.
pub(crate) fn app(version: u8) -> StackSpec {
    let mut spec = stack_spec("app", &["db", "web"]);
    let kind = PayloadKind::Secret.into();
    for (service, volume) in [("db", "app_data"), ("web", "app_files")] {
        let task = declared(&mut spec, service).task.get_or_insert_default();
        let container = task.container.get_or_insert_default();
        container.image = format!("{service}:{version}");
        container.mounts.push(Mount {
            source: volume.into(),
            target: "/data".into(),
            ..Mount::default()
        });
        let (payload_id, target) = ("key".into(), "key".into());
        container.payloads.push(PayloadReference {
            kind,
            payload_id,
            target,
            ..Default::default()
        });
        spec.volumes.push(StackVolume {
            key: volume.into(),
            name: volume.into(),
            ..Default::default()
        });
    }
    declared(&mut spec, "web").depends_on =
        vec![Dependency { service: "app_db".into(), required: true, ..Dependency::default() }];
    spec.payloads.push(StackPayload {
        key: "key".into(),
        spec: Some(PayloadSpec { name: "app_key".into(), kind, ..PayloadSpec::default() }),
        data: vec![version],
        ..StackPayload::default()
    });
    spec
}

pub(crate) struct Site(pub(crate) Cluster);

impl Site {
    /// Returns a site that runs version 2, and a backup of version 1 with a dump of the database.
    pub(crate) fn new() -> (Self, RestorePoint) {
        let mut site = Self(Cluster::default());
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        site.0.put(store::Cluster { meta: Meta::default(), state });
        for mut node in [node(1), node(2)] {
            node.description.protocol = PROTOCOL_VERSION;
            site.0.put(node);
        }
        site.deploy(&app(1));
        assert_ne!(site.volume("app_data").node, site.volume("app_files").node);
        let command = BackupDump { service: "app_db".into(), ..BackupDump::default() };
        let volumes = [("app_data", Some(command)), ("app_files", None)].map(|(name, load)| {
            let policy = Some(BackupPolicy { dump: load.clone(), load, ..BackupPolicy::default() });
            let job = BackupJob { policy, ..BackupJob::default() };
            VolumePoint { volume: site.volume(name), job, created_at: None }
        });
        let point = RestorePoint {
            exact: None,
            image_platforms: Vec::new(),
            backup: Some(BackupSummary::default()),
            store: site.0.store.clone(),
            revision: history::as_running(&site.0.store, "app").unwrap(),
            volumes: volumes.into(),
            images: Vec::new(),
            warnings: Vec::new(),
        };
        site.deploy(&app(2));
        (site, point)
    }

    pub(crate) fn deploy(&mut self, spec: &StackSpec) {
        self.0.commit(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes).unwrap();
            let cause = Cause {
                origin: "deployed",
                kind: crate::store::RevisionKind::Deployed,
                author: None,
                source: None,
                after_failure: false,
            };
            history::record(store, &spec.name, cause, context, changes).unwrap();
        });
        self.run(MAX_STEPS);
    }

    fn remove(&mut self) {
        self.0.commit(|store, context, changes| {
            remove_stack(store.stack_by_name("app").unwrap(), context, changes)
        });
        self.run(MAX_STEPS);
    }

    fn start(&mut self, point: &RestorePoint) -> Result<StackRestore, RestoreError> {
        self.0.commit(|store, context, changes| {
            start(store, (point, ""), Requester::default(), context, changes)
        })
    }

    pub(crate) fn volume(&self, name: &str) -> Volume {
        Volume::clone(self.0.store.volume_by_name(name).unwrap())
    }

    fn copies(&self) -> BTreeSet<String> {
        self.0.store.volumes().map(|volume| volume.copy_id.clone()).collect()
    }

    fn state(&self) -> StackRestoreState {
        self.0.store.latest_restore("app").unwrap().status.state()
    }

    pub(crate) fn running(&self) -> Vec<String> {
        let tasks = self
            .0
            .store
            .tasks()
            .filter(|task| task.is_live() && task.state() == TaskState::Running);
        let images: BTreeSet<_> = tasks.map(|task| task.spec.container().image.clone()).collect();
        images.into_iter().collect()
    }

    pub(crate) fn run(&mut self, steps: usize) {
        let mut settled = None;
        for step in 0..steps {
            let version = self.0.store.version();
            if step % 8 == 0 && settled.replace(version) == Some(version) {
                return;
            }
            self.0.now += Duration::from_secs(1);
            let changes = match step % 4 {
                0 => self.0.with(reconcile).into_vec(),
                2 => {
                    self.0
                        .with(|store, context| {
                            Control::new(store).run(store, Duration::ZERO, context)
                        })
                        .changes
                }
                agent => {
                    self.run_agent(if agent == 1 { "app_data" } else { "app_files" }, "");
                    continue;
                }
            };
            if !changes.is_empty() {
                self.0.apply(changes);
            }
        }
    }

    /// Runs the containers, and reports a volume and its step. Returns whether there was a step.
    fn run_agent(&mut self, name: &str, error: &str) -> bool {
        self.0.run_agents();
        let Some(volume) = self.0.store.volume_by_name(name).cloned() else { return false };
        if let Some(id) = reachable_node(&self.0.store, &volume) {
            let copy = VolumeCopy { copy_id: volume.copy_id.clone(), ..VolumeCopy::default() };
            self.edit_node(id, |node| drop(node.description.volumes.insert(name.into(), copy)));
        }
        let operation = volume.operation.clone().unwrap_or_default();
        let Some(node) = operation.acting_node().and_then(|id| id.parse().ok()) else {
            return false;
        };
        let request = ReportVolumeStepRequest {
            operation_id: operation.id,
            phase: operation.phase,
            error: error.to_owned(),
            ..ReportVolumeStepRequest::default()
        };
        self.0.commit(|store, context, changes| report(store, node, &request, context, changes));
        true
    }

    pub(crate) fn edit_node(&mut self, id: NodeId, edit: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(self.0.store.node(id).unwrap());
        let old = node.clone();
        edit(&mut node);
        if node != old {
            self.0.put(node);
        }
    }

    pub(crate) fn set_state(&mut self, node: NodeId, state: NodeState) {
        self.edit_node(node, |node| node.status.set_state(state));
        self.run(MAX_STEPS);
    }
}

#[test]
fn fault_at_any_step_restores_everything_or_nothing() {
    let mut states = BTreeSet::new();
    let (initial, point) = Site::new();
    for steps in (0..24).step_by(2) {
        for fault in ["node", "error", "cancel"] {
            let mut site = Site(initial.0.clone());
            let (old, node) = (site.copies(), site.volume("app_files").node.unwrap());
            let id = site.start(&point).unwrap().volumes.remove(0).operation_id;
            site.run(steps);
            let (state, case) = (site.state(), format!("{fault} after {steps} steps"));
            states.insert(state);
            assert_ne!(site.running(), ["web:1"], "{case}");
            assert!(state != StackRestoreState::Downloading || site.running().len() == 2, "{case}");
            match fault {
                "node" => site.set_state(node, NodeState::Down),
                "cancel" => drop(site.0.commit(|store, context, changes| {
                    cancel(store, &id, "canceled by ann", context, changes)
                })),
                _ if site.run_agent("app_files", "disk full") => {}
                _ => continue,
            }
            site.set_state(node, NodeState::Ready);
            if state == StackRestoreState::Committed {
                assert!(site.copies().is_disjoint(&old), "{case}");
                assert_eq!(site.running(), ["db:1", "web:1"], "{case}");
            } else {
                assert_eq!(
                    (site.state(), site.copies()),
                    (StackRestoreState::Failed, old),
                    "{case}"
                );
                assert_eq!(site.running(), ["db:2", "web:2"], "{case}");
            }
            assert_eq!(site.0.store.busy_volumes().count(), 0, "{case}");
        }
    }
    assert_eq!(states.len(), 3);
}

#[test]
fn only_the_databases_node_gets_the_image_and_secrets_of_the_backup() {
    let (mut site, point) = Site::new();
    site.start(&point).unwrap();
    let sent = |name| {
        steps::for_node(&site.0.store, site.volume(name).node.unwrap()).steps.remove(0).loaders
    };
    assert!(sent("app_files").is_empty());
    let loader = DumpLoader::decode(&sent("app_data")["app_data"][..]).unwrap();
    assert_eq!(loader.payloads[0].data, [1]);
    assert_eq!(loader.task.unwrap().spec().container().image, "db:1");
}

#[test]
fn removed_stack_returns_without_the_node_of_its_database() {
    let (mut site, point) = Site::new();
    site.remove();
    site.set_state(site.volume("app_data").node.unwrap(), NodeState::Down);
    site.start(&point).unwrap();
    site.run(MAX_STEPS);
    assert_eq!(site.running(), ["db:1", "web:1"]);
    assert_eq!(site.volume("app_data").stale_copies.len(), 1);
    let secret = site.0.store.newest_payload(PayloadKind::Secret, "app_key").unwrap();
    let supplied = &site.0.store.stack_by_name("app").unwrap().spec.project_secrets["app_key"];
    assert_eq!((secret.data.to_vec(), &secret.id.to_string()), (vec![1], supplied));
    assert!(site.0.store.restores().all(|restore| restore.plan.is_none()));
}

#[test]
fn restored_volume_lists_the_last_snapshot_of_its_own_repository() {
    use shoal_proto::v1::{BackupRepository, RecordedSnapshot};

    for (owner, is_own) in [("app_files", true), ("other", false)] {
        let (mut site, mut point) = Site::new();
        let mut record = store::SnapshotRecord::new("/backups/files");
        let created_at = Some(site.0.now.into());
        record.state.name = owner.to_owned();
        record.state.snapshots = vec![RecordedSnapshot { created_at, ..Default::default() }];
        let repository =
            BackupRepository { location: record.location.clone(), ..Default::default() };
        site.0.put(record);
        point.volumes[1].job.policy.get_or_insert_default().repository = Some(repository);

        site.remove();
        site.start(&point).unwrap();
        site.run(MAX_STEPS);
        assert_eq!(site.volume("app_files").backup.succeeded_at, created_at.filter(|_| is_own));
    }
}

#[test]
fn plan_says_what_the_restore_will_do() {
    let (mut site, point) = Site::new();
    assert_eq!(site.start(&point).unwrap().changes, "updates db, web");
}

#[test]
fn removed_stack_returns_with_the_imposed_constraints_that_can_be_met() {
    let (mut site, mut point) = Site::new();
    let mut web = store::Service::clone(site.0.store.service_by_name("app_web").unwrap());
    web.imposed_constraints = vec!["node.labels.a!=1".to_owned(), "node.labels.b==1".to_owned()];
    site.0.put(web);
    point.store = site.0.store.clone();

    site.remove();
    let warnings = site.start(&point).unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("node.labels.b==1")), "{warnings:?}");
    site.run(MAX_STEPS);
    let web = site.0.store.service_by_name("app_web").unwrap();
    assert_eq!(web.imposed_constraints, ["node.labels.a!=1"]);
    assert!(!web.spec.labels.contains_key(super::commit::IMPOSED_LABEL));
}

#[test]
fn later_deploy_or_removal_abandons_the_restore() {
    let (mut site, point) = Site::new();
    let old = site.copies();
    site.start(&point).unwrap();
    assert!(matches!(site.start(&point), Err(RestoreError::InProgress(_))));
    site.run(8);
    site.deploy(&app(3));
    assert_eq!(site.running(), ["db:3", "web:3"]);
    site.start(&point).unwrap();
    site.remove();
    assert_eq!((site.state(), site.copies()), (StackRestoreState::Failed, old));
    assert!(site.running().is_empty());
}

#[test]
fn only_a_restore_that_fails_by_itself_raises_an_alert_until_another_succeeds() {
    let alerts = |site: &mut Site| {
        let _ = site.0.commit(|store, context, changes| {
            crate::alert::Evaluator::default().run(store, &BTreeSet::new(), context, changes)
        });
        let raised = site.0.store.alerts().map(|alert| alert.condition.name());
        raised.filter(|name| name == "operation_failed").count()
    };
    let (mut site, point) = Site::new();
    site.start(&point).unwrap();
    site.0.commit(|store, context, changes| {
        super::cancel(store, "app", "canceled by ann", context, changes)
    });
    site.run(MAX_STEPS);
    assert_eq!((site.state(), alerts(&mut site)), (StackRestoreState::Failed, 0));
    assert_eq!(site.running(), ["db:2", "web:2"]);

    site.start(&point).unwrap();
    site.run_agent("app_files", "disk full");
    site.run(MAX_STEPS);
    assert_eq!((site.state(), alerts(&mut site)), (StackRestoreState::Failed, 1));

    site.start(&point).unwrap();
    site.run(MAX_STEPS);
    assert_eq!((site.state(), alerts(&mut site)), (StackRestoreState::Committed, 0));
}

#[test]
fn refuses_other_users_unloadable_dumps_and_the_data_of_other_stacks() {
    let (mut site, mut point) = Site::new();
    let access = Access {
        role: UserRole::Deployer.into(),
        stacks: vec!["blog".into()],
        ..Access::default()
    };
    let requester = Requester { access: Some(&access), ..Requester::default() };
    let denied = site
        .0
        .commit(|store, context, changes| start(store, (&point, ""), requester, context, changes));
    assert!(matches!(denied, Err(RestoreError::Denied(_))));
    point.volumes[0].job.policy.as_mut().unwrap().load = None;
    assert!(matches!(site.start(&point), Err(RestoreError::NoLoad(_))));

    site.remove();
    let mut heir = stack_spec("heir", &["db"]);
    let container =
        declared(&mut heir, "db").task.get_or_insert_default().container.get_or_insert_default();
    container.mounts.push(Mount {
        source: "app_data".into(),
        target: "/data".into(),
        ..Mount::default()
    });
    heir.volumes.push(StackVolume { external: true, ..app(1).volumes.remove(0) });
    site.deploy(&heir);
    assert!(matches!(site.start(&point), Err(RestoreError::Taken { .. })));
}

#[test]
fn completed_seed_does_not_run_again_on_restored_or_cloned_data() {
    let (mut site, mut point) = Site::new();
    let mut spec = app(1);
    spec.services.extend(stack_spec("app", &["seed"]).services);
    let seed = declared(&mut spec, "seed").task.get_or_insert_default();
    seed.restart.get_or_insert_default().set_condition(RestartCondition::None);
    site.deploy(&spec);
    let task = site.0.store.tasks().find(|task| &*task.service_name == "app_seed").unwrap().id;
    site.0.report(task, TaskState::Complete);
    site.run(MAX_STEPS);
    point.store = site.0.store.clone();
    point.revision = history::as_running(&point.store, "app").unwrap();

    site.remove();
    site.start(&point).unwrap();
    site.run(MAX_STEPS);
    site.deploy(&spec);
    assert_eq!(site.running(), ["db:1", "web:1"]);

    let request = CloneStackRequest {
        stack: "app".into(),
        name: "copy".into(),
        start: true,
        ..Default::default()
    };
    site.0.commit(|store, context, changes| {
        crate::operation::stack_clone::create(
            store,
            &request,
            Some(&point),
            None,
            context,
            changes,
        )
        .unwrap();
    });
    site.run(MAX_STEPS);
    assert!(site.0.store.tasks().all(|task| !task.service_name.ends_with("seed")));
}

#[test]
fn constraint_on_a_lost_node_gives_way_to_the_current_one_or_the_chosen_node() {
    let (mut site, mut point) = Site::new();
    let (lost, other) = (site.volume("app_data"), site.volume("app_files").node_name);
    let pin = |spec: &mut StackSpec| {
        let placement =
            declared(spec, "db").task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints = vec![format!("node.hostname=={}", lost.node_name)];
    };
    let mut pinned = app(2);
    pin(&mut pinned);
    pin(&mut point.revision.snapshot);
    let mut unpinned = Site(site.0.clone());
    unpinned.set_state(lost.node.unwrap(), NodeState::Down);
    unpinned.start(&point).unwrap();
    site.deploy(&pinned);
    site.set_state(lost.node.unwrap(), NodeState::Down);
    let waiting =
        site.0.store.tasks().find(|task| task.is_live() && &*task.service_name == "app_db");
    assert!(waiting.unwrap().spec.placement.is_some());
    assert!(matches!(site.start(&point), Err(RestoreError::Unplaced(_))));
    site.0.commit(|store, context, changes| {
        start(store, (&point, &other), Requester::default(), context, changes).unwrap()
    });
    site.run(MAX_STEPS);
    assert_eq!(site.running(), ["db:1", "web:1"]);
}

fn deployer(stack: &str) -> Access {
    Access { role: UserRole::Deployer.into(), stacks: vec![stack.into()], ..Access::default() }
}

#[test]
fn deployer_loads_no_dump_in_a_privileged_service() {
    let (mut site, mut point) = Site::new();
    let (access, mut spec) = (deployer("app"), app(2));
    for privileged in [false, true] {
        declared(&mut spec, "db")
            .task
            .get_or_insert_default()
            .container
            .get_or_insert_default()
            .privileged = privileged;
        site.deploy(&spec);
        point.revision = history::as_running(&site.0.store, "app").unwrap();
        let volume_fill =
            Fill { volume: site.volume("app_data"), job: point.volumes[0].job.clone(), node: None };
        let (of_volume, _) = site.0.propose(|store, context, changes| {
            fill(store, vec![volume_fill], context, changes).unwrap();
            Policy::new(store, &access).authorize_changes(changes)
        });
        assert_eq!(of_volume.is_err(), privileged, "{of_volume:?}");
        let (of_stack, _) = site.0.propose(|store, context, changes| {
            start(
                store,
                (&point, ""),
                Requester { access: Some(&access), ..Requester::default() },
                context,
                changes,
            )?;
            Policy::new(store, &access).authorize_changes(changes).map_err(RestoreError::from)
        });
        assert_eq!(of_stack.is_err(), privileged, "{of_stack:?}");
    }
}

#[test]
fn only_the_owner_reads_the_output_of_a_load() {
    let (mut site, point) = Site::new();
    let id = site
        .start(&point)
        .unwrap()
        .volumes
        .into_iter()
        .find(|volume| volume.name == "app_data")
        .unwrap()
        .operation_id;
    site.run_agent("app_data", "exit code 1\nROW");
    site.run(MAX_STEPS);
    let status = crate::volume_operation::status(&site.0.store, &id).unwrap().encode_to_vec();
    let rules = Redaction::of_responses("/shoal.v1.Control/GetVolumeOperation").unwrap();
    for (stack, is_shown) in [("app", true), ("blog", false)] {
        let shown = Policy::new(&site.0.store, &deployer(stack)).redact(rules, &status).unwrap();
        let text = String::from_utf8_lossy(&shown);
        assert!(text.contains("exit code 1") && text.contains("ROW") == is_shown, "{text}");
    }
}

#[test]
fn removed_stack_returns_to_its_present_data_unless_that_is_gone() {
    let (mut site, point) = Site::new();
    site.remove();
    let present = site.copies();
    let consent = Consent::default().with(ConsequenceKind::RevertedVariable);
    let keep = Requester { keep_data: true, consent, ..Requester::default() };
    let plan = |site: &mut Site, requester| {
        site.0
            .propose(|store, context, changes| {
                start(store, (&point, ""), requester, context, changes)
            })
            .0
    };
    let warnings = plan(&mut site, Requester::default()).unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("--keep-data")), "{warnings:?}");

    let mut emptied = Site(site.0.clone());
    let mut volume = emptied.volume("app_data");
    volume.state = shoal_proto::v1::VolumeState::Removed;
    emptied.0.put(volume);
    assert!(matches!(plan(&mut emptied, keep), Err(RestoreError::DataGone(_))));

    site.0.commit(|store, context, changes| {
        start(store, (&point, ""), keep, context, changes).unwrap()
    });
    site.run(MAX_STEPS);
    assert_eq!(site.running(), ["db:1", "web:1"]);
    assert_eq!(site.copies(), present);
}

#[test]
fn git_source_returns_suspended_within_the_permissions_of_the_user() {
    let (mut site, mut point) = Site::new();
    let secrets = GitSecrets { token: "token".into(), ..GitSecrets::default() };
    let mut archived = site.0.clone();
    archived.put(GitSource {
        id: GitSourceId::from_bits(1),
        meta: Meta::default(),
        spec: Default::default(),
        status: shoal_proto::v1::GitSource {
            stack: "app".into(),
            grants: vec!["bind=/srv".into()],
            ..Default::default()
        },
        secrets: secrets.clone(),
        owner: None,
        choices: Default::default(),
        plan: None,
        log: String::new(),
        inputs: Default::default(),
        environment: Default::default(),
    });
    point.store = archived.store;

    let access = deployer("app");
    let mut restricted = site.0.clone();
    let requester = Requester { access: Some(&access), ..Requester::default() };
    restricted.commit(|store, context, changes| {
        start(store, (&point, ""), requester, context, changes).unwrap()
    });
    assert!(restricted.store.git_source("app").is_none());

    site.start(&point).unwrap();
    let source = site.0.store.git_source("app").unwrap();
    assert!(source.is_suspended());
    assert_eq!(source.secrets, secrets);
}

#[test]
fn present_data_keeps_the_present_secrets_unless_the_stack_was_removed() {
    for (keep_data, is_removed, password, warning) in [
        (true, false, 2, "the data is kept"),
        (true, true, 1, "takes the secrets and variables from the backup"),
        (false, false, 1, "secret app_key returns"),
    ] {
        let (mut site, point) = Site::new();
        if is_removed {
            site.remove();
        }

        let requester = Requester { keep_data, ..Requester::default() };
        let (unaccepted, _) = site.0.propose(|store, context, changes| {
            start(store, (&point, ""), requester, context, changes)
        });
        assert_eq!(matches!(unaccepted, Err(RestoreError::Consent(_))), is_removed);

        let consent = Consent::default().with(ConsequenceKind::RevertedVariable);
        let requester = Requester { consent, ..requester };
        let started = site.0.commit(|store, context, changes| {
            start(store, (&point, ""), requester, context, changes).unwrap()
        });
        site.run(MAX_STEPS);
        assert!(started.warnings.concat().contains(warning), "{:?}", started.warnings);
        let secret = site.0.store.newest_payload(PayloadKind::Secret, "app_key").unwrap();
        assert_eq!(secret.data.to_vec(), [password], "{keep_data}, {is_removed}");
    }
}

#[test]
fn removed_stack_without_secrets_or_variables_has_no_earlier_passwords() {
    let (mut site, mut point) = Site::new();
    site.remove();
    point.revision.snapshot.payloads.clear();

    for (environment, interpolated, asks) in [
        (None, None, false),
        (None, Some("COMPOSE_PROFILES"), false),
        (None, Some("PASSWORD"), true),
        (Some("PASSWORD=1"), None, true),
    ] {
        let task = declared(&mut point.revision.snapshot, "db").task.get_or_insert_default();
        task.container.get_or_insert_default().env = Vec::from_iter(environment.map(str::to_owned));
        let variables = interpolated.map(|name| (name.to_owned(), "1".to_owned()));
        point.revision.source.get_or_insert_default().file_variables =
            variables.into_iter().collect();

        let question = present_data::earlier_secrets(&site.0.store, &point);
        assert_eq!(question.is_some(), asks, "{environment:?} {interpolated:?}");
    }
}

#[test]
fn mount_path_that_changes_back_is_other_data_only_if_the_backup_lacks_the_volume() {
    let (mut site, mut point) = Site::new();
    let mut moved = app(2);
    let task = declared(&mut moved, "db").task.get_or_insert_default();
    task.container.get_or_insert_default().mounts[0].target = "/var/lib".into();
    site.deploy(&moved);

    for is_saved in [true, false] {
        point.volumes.retain(|saved| is_saved || saved.volume.name != "app_data");
        let (started, _) = site.0.propose(|store, context, changes| {
            start(store, (&point, ""), Requester::default(), context, changes)
        });
        let warnings = started.unwrap().warnings;
        assert_eq!(warnings.concat().contains("other data"), !is_saved, "{warnings:?}");
    }
}

/// Returns [`app`] with a route that admits only `allow`, or everyone if it is empty.
fn routed_app(version: u8, allow: &[String]) -> StackSpec {
    let mut spec = app(version);
    let route = HttpRoute {
        host: "a.lan".into(),
        path: "/".into(),
        port: 80,
        allow: allow.to_vec(),
        ..HttpRoute::default()
    };
    declared(&mut spec, "web").routes = vec![route];
    spec
}

#[test]
fn access_rule_added_after_the_backup_stays_without_consent_as_the_dry_run_says() {
    let (mut protected, mut point) = Site::new();
    protected.deploy(&routed_app(1, &[]));
    point.store = protected.0.store.clone();
    point.revision = history::as_running(&point.store, "app").unwrap();
    let office = ["10.0.0.0/8".to_owned()];
    protected.deploy(&routed_app(2, &office));

    let public = Consent::default().with(ConsequenceKind::PublicRoute);
    for (consent, keeps_rule) in [(Consent::default(), true), (public, false)] {
        let mut site = Site(protected.0.clone());
        let requester = Requester { consent, ..Requester::default() };
        let (preview, _) = site.0.propose(|store, context, changes| {
            let dry_run = Requester { dry_run: true, ..requester };
            start(store, (&point, ""), dry_run, context, changes).unwrap()
        });
        let started = site.0.commit(|store, context, changes| {
            start(store, (&point, ""), requester, context, changes).unwrap()
        });

        let warnings = &started.warnings;
        let has_note = warnings.concat().contains("keeping the current allow list of a.lan");
        let reports_opening = warnings
            .iter()
            .any(|warning| warning.starts_with("this restore") && warning.contains("a.lan"));
        assert_eq!((has_note, reports_opening), (keeps_rule, !keeps_rule), "{warnings:?}");
        assert_eq!(preview.warnings, started.warnings);

        site.run(MAX_STEPS);
        assert_eq!(site.state(), StackRestoreState::Committed);
        assert_eq!(site.running(), ["db:1", "web:1"]);
        let web = site.0.store.service_by_name("app_web").unwrap();
        let allowed = if keeps_rule { office.to_vec() } else { Vec::new() };
        assert_eq!(web.spec.routes[0].allow, allowed);
    }
}

#[test]
fn consent_to_a_public_route_is_stored_and_survives_an_older_manager() {
    type Edit = fn(&mut StackRestore, &mut Option<OpenedRoutes>);
    let (mut started, mut point) = Site::new();
    started.deploy(&routed_app(1, &[]));
    point.store = started.0.store.clone();
    point.revision = history::as_running(&point.store, "app").unwrap();
    started.deploy(&routed_app(2, &["10.0.0.0/8".to_owned()]));
    let consent = Consent::default().with(ConsequenceKind::PublicRoute);
    started.0.commit(|store, context, changes| {
        let requester = Requester { consent, ..Requester::default() };
        start(store, (&point, ""), requester, context, changes).unwrap()
    });

    let cases: [(&str, Edit, bool); 4] = [
        ("reworded", |status, _| status.warnings.clear(), true),
        ("written by an older manager", |_, accepted| *accepted = None, true),
        ("only a warning", |_, accepted| *accepted = Some(OpenedRoutes::default()), false),
        (
            "another rule of the route",
            |_, accepted| accepted.as_mut().unwrap().entries[0].rules = vec!["basic_auth".into()],
            false,
        ),
    ];
    for (case, edit, is_public) in cases {
        let mut site = Site(started.0.clone());
        let mut record = StackRestoreRecord::from(&**site.0.store.latest_restore("app").unwrap());
        edit(record.restore.as_mut().unwrap(), &mut record.plan.as_mut().unwrap().accepted_routes);
        site.0.put(store::Restore::try_from(record).unwrap());

        site.run(MAX_STEPS);
        assert_eq!(site.state(), StackRestoreState::Committed, "{case}");
        let web = site.0.store.service_by_name("app_web").unwrap();
        assert_eq!(web.spec.routes[0].allow.is_empty(), is_public, "{case}");
    }
}

#[test]
fn restore_ignores_a_network_volume_that_has_had_the_name_since() {
    let (mut site, point) = Site::new();
    site.remove();
    let mut leftover = site.volume("app_files").emptied();
    leftover.state = shoal_proto::v1::VolumeState::Ready;
    (leftover.storage.backup_only, leftover.storage.shared) = (true, true);
    leftover.storage.options.insert("device".to_owned(), "files:/share".to_owned());
    site.0.put(leftover);

    site.start(&point).unwrap();
    assert_eq!(site.volume("app_files").storage, Default::default());
}
