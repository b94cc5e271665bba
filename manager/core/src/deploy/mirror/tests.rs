//! Deploys of a stack whose service `db` uses the volume `app_data`.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    ClusterState, GlobalMode, MirrorStandby, MirrorState, Mount, MountType, RolloutState,
    VolumeCopy, VolumeMirror, VolumeReplicas, VolumeState, service_mode,
};

use super::*;
use crate::deploy::{WriterOptions, check_writers, deploy_stack};
use crate::orchestrator::rollout::Tracker;
use crate::rules::revision::set_replicas;
use crate::stack::history::{self, Cause, PlanOptions, RollbackOptions};
use crate::store::{self, Meta, Service};
use crate::testing::{Cluster, declared, node, stack_spec};
use crate::view;

const NAME: &str = "app_data";

fn mount(kind: MountType, source: &str) -> Mount {
    let (source, target) = (source.to_owned(), format!("/mnt/{}", source.len()));
    Mount { r#type: kind.into(), source, target, ..Mount::default() }
}

fn mounts(spec: &mut StackSpec) -> &mut Vec<Mount> {
    &mut declared(spec, "db").task.get_or_insert_default().container.get_or_insert_default().mounts
}

fn app(gibibytes: u64) -> StackSpec {
    let mut spec = stack_spec("app", &["db"]);
    set_replicas(declared(&mut spec, "db"), 1);
    mounts(&mut spec).push(mount(MountType::Volume, NAME));
    let (key, name, mirror_bytes) = ("data".to_owned(), NAME.to_owned(), gibibytes << 30);
    spec.volumes.push(StackVolume { key, name, mirror_bytes, ..StackVolume::default() });
    spec
}

fn cluster_at(protocol: u32) -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    cluster
}

/// Returns a cluster in which the volume has data, on a device unless `gibibytes` is 0.
fn running(gibibytes: u64) -> Cluster {
    let (mut cluster, mut host) = (cluster_at(PROTOCOL_VERSION), node(1));
    deploy(&mut cluster, &app(gibibytes)).unwrap();
    let mut volume = cluster.with(|_, context| Volume::new(NAME, context));
    volume.relocate(&host, volume.copy_id.clone(), VolumeState::Ready);
    volume.add_user("app_db", None, "/mnt/8");
    volume.mirror_bytes = gibibytes << 30;
    volume.mirror = (gibibytes > 0).then(|| VolumeMirror {
        state: MirrorState::Standalone.into(),
        size_bytes: gibibytes << 30,
        ..VolumeMirror::default()
    });
    let copy = VolumeCopy { copy_id: volume.copy_id.clone(), ..VolumeCopy::default() };
    host.description.volumes.insert(NAME.to_owned(), copy);
    host.description.protocol = PROTOCOL_VERSION;
    cluster.put(host);
    cluster.put(volume);
    cluster
}

fn make_capable(cluster: &mut Cluster) {
    let mut host = (**cluster.store.nodes().next().unwrap()).clone();
    host.status.mirror_capability = Some(Default::default());
    cluster.put(host);
}

fn record(cluster: &Cluster) -> Volume {
    (**cluster.store.volume_by_name(NAME).unwrap()).clone()
}

fn deploy(cluster: &mut Cluster, spec: &StackSpec) -> Result<DeploySummary, DeployError> {
    let (result, changes) = cluster.propose(|store, context, changes| {
        let mut summary = deploy_stack(store, spec.clone(), true, context, changes)?;
        summary.warnings.extend(check_writers(store, WriterOptions::default(), context, changes)?);
        apply_mirrors(store, &mut summary, context, changes)?;
        let cause = Cause {
            origin: "",
            kind: crate::store::RevisionKind::Deployed,
            author: None,
            source: None,
            after_failure: false,
        };
        history::record(store, &spec.name, cause, context, changes).unwrap();
        Ok(summary)
    });
    result.inspect(|_| drop(cluster.apply(changes)))
}

fn problem(edit: impl FnOnce(&mut StackSpec)) -> Option<MirrorProblem> {
    let mut spec = app(1);
    edit(&mut spec);
    match deploy(&mut cluster_at(PROTOCOL_VERSION), &spec).err()? {
        DeployError::Mirror { problem, .. } => Some(problem),
        other => panic!("{other}"),
    }
}

#[test]
fn refuses_volumes_that_cannot_be_mirrored() {
    use MirrorProblem::{Conflict, External, Global, Size};
    assert_eq!(problem(|spec| spec.volumes[0].mirror_bytes = u64::MAX), Some(Size(InvalidSize)));
    assert_eq!(problem(|spec| spec.volumes[0].external = true), Some(External));
    assert_eq!(
        problem(|spec| mounts(spec)[0].disposable = true),
        Some(Conflict("x-shoal-disposable"))
    );
    let global = Some(service_mode::Mode::Global(GlobalMode::default()));
    let refused = problem(|spec| declared(spec, "db").mode.get_or_insert_default().mode = global);
    assert_eq!(refused, Some(Global("app_db".to_owned())));
}

#[test]
fn refuses_only_other_data_that_cannot_follow() {
    let (volume, path) = (mount(MountType::Volume, "app_log"), mount(MountType::Bind, "/srv"));
    for (other, is_tied) in [
        (volume.clone(), true),
        (path.clone(), true),
        (Mount { read_only: true, ..volume.clone() }, true),
        (Mount { disposable: true, ..volume }, false),
        (Mount { read_only: true, ..path.clone() }, false),
        (Mount { shared_storage: true, ..path }, false),
        (mount(MountType::Volume, ""), false),
    ] {
        assert_eq!(
            problem(|spec| mounts(spec).push(other.clone())).is_some(),
            is_tied,
            "{other:?}"
        );
    }
}

#[test]
fn service_update_cannot_tie_a_mirror_to_a_node() {
    let (mut cluster, mut spec) = (running(1), app(1));
    mounts(&mut spec).push(mount(MountType::Bind, "/srv"));
    let (result, _) = cluster.propose(|store, context, changes| {
        let old = (**store.service_by_name("app_db").unwrap()).clone();
        changes
            .update(context, Service { spec: Arc::new(declared(&mut spec, "db").clone()), ..old });
        check_writers(store, WriterOptions::default(), context, changes)
    });
    assert!(matches!(result, Err(DeployError::Mirror { problem: MirrorProblem::Tied { .. }, .. })));
}

#[test]
fn unchanged_file_converts_the_volume_once_its_node_is_capable() {
    let mut cluster = running(0);
    let first = deploy(&mut cluster, &app(1)).unwrap();
    assert!(first.warnings.concat().contains("app_data is unprotected"), "{first:?}");
    assert_eq!((record(&cluster).mirror_bytes, record(&cluster).operation), (1 << 30, None));

    make_capable(&mut cluster);
    let (planned, _) = cluster.propose(|store, context, changes| {
        let mut summary = deploy_stack(store, app(1), true, context, changes).unwrap();
        apply_mirrors(store, &mut summary, context, changes).unwrap();
        let options = PlanOptions { source: None, reveal: false };
        history::plan(store, "app", options, summary, context, changes).unwrap()
    });
    assert_eq!(planned.plan.unwrap().changes[0].fields[0].after(), "mirror");
    let second = deploy(&mut cluster, &app(1)).unwrap();
    assert!(second.warnings.concat().contains("this stops app_db"), "{second:?}");
    assert_eq!(deploy(&mut cluster, &app(1)).unwrap().converted_volumes, [NAME]);
    assert!(deploy(&mut cluster, &app(0)).is_err());

    let mut tracker =
        Tracker::new(Vec::new(), Duration::ZERO).with_conversions(second.converted_volumes);
    let mut state =
        |cluster: &Cluster| tracker.poll(&cluster.store, cluster.now, Duration::ZERO).state();
    assert_eq!(state(&cluster), RolloutState::InProgress);
    let id = record(&cluster).operation.unwrap().id;
    cluster.commit(|store, context, changes| {
        volume_operation::cancel(store, &id, "canceled by ann", context, changes).unwrap()
    });
    assert_eq!(state(&cluster), RolloutState::Failed);
}

#[test]
fn mirror_grows_but_does_not_shrink_even_in_a_rollback() {
    let (mut cluster, mut larger) = (running(2), app(3));
    assert_eq!(
        deploy(&mut cluster, &app(1)),
        Err(MirrorProblem::Shrink { bytes: 2 << 30 }.of(NAME))
    );
    // This choice changes the same record.
    mounts(&mut larger)[0].set_replicas(VolumeReplicas::Shared);
    deploy(&mut cluster, &larger).unwrap();
    assert_eq!(record(&cluster).replicas, VolumeReplicas::Shared);
    cluster.commit(|store, context, changes| {
        let first = store.stack_revisions(store.stack_by_name("app").unwrap().id).next().unwrap();
        history::roll_back(store, first, RollbackOptions::default(), context, changes).unwrap()
    });
    assert_eq!(record(&cluster).mirror_bytes, 3 << 30);
    assert_eq!(cluster.store.declared_mirror_bytes(NAME), 3 << 30);
}

#[test]
fn mirror_outlives_its_declaration_and_its_removal_needs_confirmation() {
    let mut cluster = running(1);
    make_capable(&mut cluster);
    assert!(deploy(&mut cluster, &stack_spec("app", &["web"])).unwrap().removed_mirrors.is_empty());
    assert_eq!(record(&cluster).mirror_bytes, 1 << 30);
    let removal = deploy(&mut cluster, &app(0)).unwrap();
    assert_eq!([removal.removed_mirrors, removal.converted_volumes], [[NAME], [NAME]]);
}

#[test]
fn clients_get_the_status_but_not_the_secret() {
    let cluster = running(1);
    let mut volume = record(&cluster);
    let standby = MirrorStandby { secret: "key".to_owned(), ..MirrorStandby::default() };
    volume.mirror.as_mut().unwrap().standby = Some(standby);
    let shown = view::volume(&cluster.store, &volume);
    assert!(shown.mirror_status.is_some());
    assert_eq!(shown.mirror.unwrap().standby, Some(MirrorStandby::default()));
}

#[test]
fn rollback_to_a_revision_with_unmirrored_data_only_warns() {
    let (mut cluster, mut plain) = (cluster_at(PROTOCOL_VERSION), app(0));
    mounts(&mut plain).push(mount(MountType::Bind, "/srv"));
    deploy(&mut cluster, &plain).unwrap();
    deploy(&mut cluster, &app(1)).unwrap();
    let undone = cluster.commit(|store, context, changes| {
        let first = store.stack_revisions(store.stack_by_name("app").unwrap().id).next().unwrap();
        history::roll_back(store, first, RollbackOptions::default(), context, changes).unwrap()
    });
    assert!(undone.warnings.concat().contains("cannot fail over"), "{undone:?}");
    cluster.commit(|store, context, changes| {
        changes.update(context, (**store.service_by_name("app_db").unwrap()).clone());
        check_writers(store, WriterOptions::default(), context, changes).unwrap()
    });
}

#[test]
fn only_the_owning_stack_sets_the_mirror() {
    let mut cluster = running(0);
    let reader = |size| StackSpec { volumes: app(size).volumes, ..stack_spec("other", &["web"]) };
    assert_eq!(
        deploy(&mut cluster, &reader(1)),
        Err(MirrorProblem::Foreign("app".to_owned()).of(NAME))
    );
    deploy(&mut cluster, &reader(0)).unwrap();
    deploy(&mut cluster, &app(1)).unwrap();
    deploy(&mut cluster, &reader(0)).unwrap();
    assert_eq!(record(&cluster).mirror_bytes, 1 << 30);
}
