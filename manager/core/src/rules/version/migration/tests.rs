use std::num::NonZeroU64;

use shoal_proto::v1::{self, BackupJob, ClusterState, NodeState, VolumeOperation};
use shoal_proto::{GitSourceId, VolumeId};

use super::*;
use crate::rules::version::versions;
use crate::store::{self, Meta, Node};
use crate::testing::{Cluster, host_port, node, placed, port, service, spec_of, stack, task};

const PREVIOUS: u32 = PROTOCOL_VERSION - 1;

fn manager(number: u64, protocol: u32) -> Node {
    let mut node = node(number.into());
    (node.raft_id, node.description.protocol) = (NonZeroU64::new(number), protocol);
    node
}

/// Returns a cluster of the version `protocol`, whose first manager has been upgraded.
fn cluster_at(protocol: u32) -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    cluster.put(manager(1, PROTOCOL_VERSION));
    cluster
}

/// Runs the migration to its end, and returns the cluster's version.
fn migrate(cluster: &mut Cluster) -> u32 {
    for _ in 0..10 {
        let is_done = cluster.commit(|store, context, changes| {
            step(store, context, changes);
            changes.is_empty()
        });
        if is_done {
            return cluster_protocol(&cluster.store);
        }
    }
    panic!("the migration does not end");
}

fn source(has_current_rules: bool, require_approval: bool) -> GitSource {
    GitSource {
        id: GitSourceId::from_bits(1),
        meta: Meta::default(),
        spec: v1::GitSourceSpec { require_approval, ..Default::default() },
        status: v1::GitSource { stack: "app".to_owned(), has_current_rules, ..Default::default() },
        secrets: Default::default(),
        owner: None,
        choices: Default::default(),
        plan: None,
        log: String::new(),
        inputs: Default::default(),
        environment: Default::default(),
    }
}

#[test]
fn version_rises_with_the_last_manager_and_never_falls() {
    let mut cluster = cluster_at(PREVIOUS);
    let mut down = manager(2, PREVIOUS);
    down.status.set_state(NodeState::Down);
    cluster.put(down);
    cluster.put(node(3));
    assert_eq!(migrate(&mut cluster), PREVIOUS);
    assert_eq!(versions(&cluster.store).outdated_managers, ["node-2"]);

    cluster.put(manager(2, PROTOCOL_VERSION));
    assert_eq!(migrate(&mut cluster), PROTOCOL_VERSION, "an old worker delays nothing");
    cluster.put(manager(2, PREVIOUS));
    assert_eq!(migrate(&mut cluster), PROTOCOL_VERSION);
}

#[test]
fn old_git_source_requires_approval_even_beside_an_old_manager() {
    for (case, old, is_deployed, requires_approval, deployer_can_lift) in [
        ("old", source(false, false), true, true, true),
        ("old with an admin's requirement", source(false, true), true, true, false),
        ("old without a stack", source(false, false), false, false, false),
        ("current", source(true, false), true, false, false),
    ] {
        let mut cluster = cluster_at(PREVIOUS);
        cluster.put(manager(2, PREVIOUS));
        cluster.put(old);
        if is_deployed {
            cluster.put(stack(1, "app"));
        }
        migrate(&mut cluster);

        let mut new = GitSource::clone(cluster.store.git_source("app").unwrap());
        assert_eq!(new.spec.require_approval, requires_approval, "{case}");
        assert_eq!(new.status.approval_required_by_deployer, deployer_can_lift, "{case}");

        // The next leader must not undo a user's decision.
        new.spec.require_approval = false;
        cluster.put(new);
        migrate(&mut cluster);
        assert!(!cluster.store.git_source("app").unwrap().spec.require_approval, "{case}");
    }
}

#[test]
fn old_plan_is_made_and_approved_again() {
    use GitSourceState::{AwaitingApproval, Building, Pending, Synced};
    for (state, expected) in
        [(AwaitingApproval, (Pending, "")), (Building, (Building, "")), (Synced, (Synced, "ann"))]
    {
        let (mut cluster, mut old) = (cluster_at(10), source(false, true));
        let sync = old.status.sync.get_or_insert_default();
        sync.set_state(state);
        sync.reviewed_by = "ann".to_owned();
        cluster.put(old);
        migrate(&mut cluster);

        let sync = cluster.store.git_source("app").unwrap().status.sync.as_ref().unwrap();
        assert_eq!((sync.state(), sync.reviewed_by.as_str()), expected);
    }
}

#[test]
fn old_backup_keeps_its_job_and_its_result() {
    let job = BackupJob { inconsistency: "files changed".to_owned(), ..BackupJob::default() };
    let result = BackupResult {
        snapshot_id: "1a2b3c4d".to_owned(),
        inconsistency: job.inconsistency.clone(),
        warnings: vec!["a file vanished".to_owned()],
        ..BackupResult::default()
    };
    for (phase, expected) in [(VolumePhase::Succeeded, Some(result)), (VolumePhase::Failed, None)] {
        let mut cluster = cluster_at(9);
        let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
        volume.operation = Some(VolumeOperation {
            kind: v1::VolumeOperationKind::Backup.into(),
            phase: phase.into(),
            outcome: "1a2b3c4d\na file vanished".to_owned(),
            backup: Some(job.clone()),
            ..VolumeOperation::default()
        });
        cluster.put(volume);
        assert_eq!(migrate(&mut cluster), PROTOCOL_VERSION);

        let operation = cluster.store.volume_by_name("data").unwrap().operation.as_ref().unwrap();
        assert_eq!((operation.job("data"), operation.result("data")), (Some(&job), expected));
    }
}

#[test]
fn only_tasks_of_the_current_spec_version_get_its_host_ports() {
    let mut cluster = cluster_at(9);
    let mut web = service(1, "web", 2);
    web.spec_version = 2;
    spec_of(&mut web).ports = vec![port(80), host_port(7001)];
    cluster.put(web.clone());
    for spec_version in [1, 2] {
        let running = placed(task(spec_version.into(), &web, spec_version), 1, TaskState::Running);
        cluster.put(Task { spec_version, ports: vec![port(80), host_port(7000)], ..running });
    }
    migrate(&mut cluster);

    for (number, published) in [(1, 7000), (2, 7001)] {
        let task = cluster.task(number);
        assert_eq!(task.ports, [port(80), host_port(published)]);
        assert!(task.is_live());
    }
}
