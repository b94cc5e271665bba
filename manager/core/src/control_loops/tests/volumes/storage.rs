//! Tests the records that backups need, and the advice after a node is lost.

use shoal_proto::v1::{
    BackupPolicy, ClusterState, StackVolume, VolumeOperationKind, VolumeOptions, VolumePhase,
};
use shoal_proto::volume::recovery_key::RecoveryKey;

use super::*;
use crate::backup_policy::use_repository;
use crate::control_loops::tests::host_shutdown::alerts_after;
use crate::store::{Object, Volume};

impl Leader {
    fn with_backup_policy() -> Self {
        let mut leader = Self::new(2);
        let mut state =
            ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
        use_repository(&mut state, "/backups", Vec::new(), &RecoveryKey::from_random([1; 32]));
        state.backup.get_or_insert_default().policy = Some(BackupPolicy::default());
        leader.store_object(crate::store::Cluster { meta: Default::default(), state });
        leader
    }

    fn store_object(&mut self, object: impl Into<Object>) {
        let events = self.cluster.put(object);
        self.control.observe(&self.cluster.store, &events);
        self.settle();
    }

    fn volume_record(&self, name: &str) -> Volume {
        (**lookup::volume(&self.cluster.store, name).unwrap()).clone()
    }

    /// Makes a new copy on node 2 current, as the commit of an operation does.
    fn relocate_volume(&mut self, name: &str) {
        let mut record = self.volume_record(name);
        let relocated = self.request(|store, context, changes| {
            let copy_id = record.next_copy_id(host(store, 2), context);
            record.relocate(host(store, 2), copy_id, VolumeState::Ready);
            changes.update(context, record);
            Ok::<_, ()>(())
        });
        relocated.unwrap();
    }
}

#[test]
fn network_volume_pins_nothing_and_its_restore_stops_all_users() {
    let mut leader = Leader::with_backup_policy();
    let mut spec = project(&[("db", 2, "share")]);
    let options = [("type", "nfs"), ("device", "files:/share")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let options = Some(VolumeOptions { options, ..VolumeOptions::default() });
    mount_of(&mut spec, "db").volume.clone_from(&options);
    leader.submit(&spec).unwrap();
    assert_eq!(leader.cluster.store.volumes().count(), 0);

    let (key, name, backup) = ("share".into(), "share".into(), Some(BackupPolicy::default()));
    spec.volumes.push(StackVolume { key, name, options, backup, ..StackVolume::default() });
    leader.submit(&spec).unwrap();
    let (record, store) = (leader.volume_record("share"), &leader.cluster.store);
    assert_eq!(record.storage.options["device"], "files:/share");
    assert_eq!(leader.hosts_of(["t_db.1", "t_db.2"]).iter().sum::<u128>(), 3);
    let node = record.node.unwrap();
    assert_eq!(crate::node::check_removal(store, host(store, node.bits())), Ok(()));

    let (mut operation, _) = leader.cluster.propose(|_, context, _| {
        crate::volume_operation::new(VolumeOperationKind::Restore, node, context)
    });
    operation.set_phase(VolumePhase::Stopping);
    operation.source_node_id = node.to_string();
    leader.store_object(Volume { operation: Some(operation), ..record });
    leader.assert_db_waits("waiting for the restore of volume share");
    assert_eq!(leader.hosts_of(["t_db.1", "t_db.2"]), [0, 0]);
}

#[test]
fn shared_storage_keeps_the_image_of_its_removed_service() {
    let image = |digit: &str| format!("db:1@sha256:{}", digit.repeat(64));
    for (name, has_policy) in [("share", false), ("/mnt/nas", false), ("share", true)] {
        let mut leader = if has_policy { Leader::with_backup_policy() } else { Leader::new(2) };
        let mut spec = project(&[("db", 1, name)]);
        let options = [("type", "nfs"), ("device", "files:/share")];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let options = Some(VolumeOptions { options, ..VolumeOptions::default() });
        let options = options.filter(|_| name == "share");
        mount_of(&mut spec, "db").volume.clone_from(&options);
        mount_of(&mut spec, "db").shared_storage = options.is_none();
        spec.volumes.push(StackVolume {
            key: name.into(),
            name: name.into(),
            options,
            backup: has_policy.then(BackupPolicy::default),
            ..StackVolume::default()
        });

        task_of(&mut spec, "db").set_image_origin(ImageOrigin::Registry);
        for digit in ["a", "b"] {
            set_image(&mut spec, "db", &image(digit));
            leader.submit(&spec).unwrap();
        }
        leader.submit(&project(&[("other", 1, "data")])).unwrap();

        let user = leader.volume_record(name).users.remove(0);
        assert_eq!((user.former, user.image), (true, image("b")), "{name}");
        assert!(leader.volume_record(name).only_remembers_images(), "{name}");
    }
}

fn pinned_database(on_network: bool) -> StackSpec {
    let mut spec = project(&[("db", 1, "data")]);
    set_image(&mut spec, "db", &format!("db:1@sha256:{}", "a".repeat(64)));
    task_of(&mut spec, "db").set_image_origin(ImageOrigin::Registry);
    let options = [("type", "nfs"), ("device", "files:/share")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    mount_of(&mut spec, "db").volume =
        on_network.then(|| VolumeOptions { options, ..VolumeOptions::default() });
    spec
}

#[test]
fn network_volume_does_not_take_the_name_of_a_record_with_local_data() {
    for mut leader in [Leader::new(2), Leader::with_backup_policy()] {
        leader.submit(&pinned_database(false)).unwrap();
        let local = leader.volume_record("data");
        let error = leader.submit(&pinned_database(true)).unwrap_err();
        assert!(matches!(error, DeployError::HiddenFiles { .. }), "{error}");
        assert_eq!(leader.volume_record("data"), local);

        let node = local.node.unwrap().bits();
        leader.report_copy(node, "data", |copy| copy.empty = true);
        leader.settle();
        let mut spec = pinned_database(true);
        leader.submit(&spec).unwrap();

        // A service that already has the network volume can still be updated.
        leader.report_copy(node, "data", |copy| copy.empty = false);
        leader.settle();
        set_image(&mut spec, "db", &format!("db:1@sha256:{}", "b".repeat(64)));
        leader.submit(&spec).unwrap();

        // Once the node has mounted the network volume, what is written there is not local data.
        leader.report_copy(node, "data", |copy| copy.external_storage = true);
        leader.submit(&project(&[("other", 1, "files")])).unwrap();
        leader.submit(&spec).unwrap();
    }
}

#[test]
fn templated_network_volume_does_not_take_the_name_of_local_data() {
    let named = |on_network, name: &str| {
        let mut spec = pinned_database(on_network);
        name.clone_into(&mut mount_of(&mut spec, "db").source);
        spec
    };
    let mut leader = Leader::new(2);
    leader.submit(&named(false, "data1")).unwrap();

    let error = leader.submit(&named(true, "data{{.Task.Slot}}")).unwrap_err();

    assert!(matches!(&error, DeployError::HiddenFiles { name, .. } if name == "data1"), "{error}");
}

#[test]
fn import_under_the_name_of_a_removed_network_volume_fills_a_local_volume() {
    let mut leader = Leader::new(2);
    leader.submit(&pinned_database(true)).unwrap();
    leader.submit(&project(&[("other", 1, "files")])).unwrap();
    assert!(leader.volume_record("data").only_remembers_images());

    let filled = leader.cluster.with(|store, context| {
        crate::volume_operation::request::volume_to_fill(store, "data", false, context).unwrap()
    });
    assert_eq!(filled.storage, Default::default());
}

#[test]
fn service_follows_its_restored_project_files() {
    let mut leader = Leader::with_backup_policy();
    let mut spec = project(&[("db", 1, "/srv/t/conf:ro")]);
    mount_of(&mut spec, "db").node_id = NodeId::from_bits(1).to_string();
    leader.submit(&spec).unwrap();
    let repository = leader.volume_record("/srv/t/conf").backup_name();
    leader.edit_host(1, |node| node.status.set_state(NodeState::Down));
    leader.relocate_volume("/srv/t/conf");
    assert_eq!(leader.hosts_of(["t_db.1"]), [2]);

    // The record keeps its repository while the mount changes in both directions.
    for read_only in [false, true] {
        let mount = mount_of(&mut spec, "db");
        (mount.read_only, mount.node_id) = (read_only, NodeId::from_bits(2).to_string());
        leader.submit(&spec).unwrap();
        assert_eq!(leader.volume_record("/srv/t/conf").backup_name(), repository);
        assert_eq!(leader.hosts_of(["t_db.1"]), [2]);
    }
}

#[test]
fn equal_paths_on_two_nodes_have_separate_repositories() {
    let mut leader = Leader::with_backup_policy();
    let mut spec = project(&[("a", 1, "/data"), ("b", 1, "/data")]);
    for (name, number) in [("a", 1), ("b", 2)] {
        let placement = task_of(&mut spec, name).placement.get_or_insert_default();
        placement.constraints.push(format!("node.id=={}", NodeId::from_bits(number)));
    }
    leader.submit(&spec).unwrap();
    let [a, b] = ["/data@node-1", "/data@node-2"].map(|name| leader.volume_record(name));
    assert_ne!(a.backup_name(), b.backup_name());
}

#[test]
fn advice_after_a_lost_node_begins_with_the_backup() {
    let mut leader = Leader::with_backup_policy();
    leader.submit(&project(&[("db", 1, "data")])).unwrap();
    leader.relocate_volume("data");
    let mut record = leader.volume_record("data");
    let moved_at = record.stale_copies[0].superseded_at.unwrap();
    let after = |hours: i64| {
        Some(shoal_proto::Timestamp { seconds: moved_at.seconds + hours * 3600, nanos: 0 })
    };
    record.backup.succeeded_at = after(70);
    leader.store_object(record);
    leader.edit_host(2, |node| {
        node.status.set_state(NodeState::Down);
        node.status.changed_at = after(73);
    });
    leader.assert_db_waits("bring the node back, or restore the backup of");
    for (age, command) in [
        ("3 hours", r#"("ctl volume restore data --force")"#),
        ("3 days", r#"with "ctl volume adopt data --node node-1""#),
    ] {
        leader.assert_db_waits(&format!("({age} old when the node went down) {command}"));
    }
    alerts_after(&mut leader, 90);
    let mut alerts = leader.cluster.store.alerts();
    let alert = alerts.find(|alert| alert.condition.name() == "service_unschedulable").unwrap();
    assert!(alert.summary.contains("is on node-2") && !alert.summary.contains("ctl"), "{alert:?}");
}
