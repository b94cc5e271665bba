//! Tests of what a deployer may do with the cluster's backups.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::volume::recovery_key::RecoveryKey;

use super::ownership::cluster_at;
use super::*;
use crate::backup_policy::use_repository;
use crate::stack::history::{self, Cause};
use crate::store::Volume;

fn cluster() -> Cluster {
    let mut cluster = cluster_at(PROTOCOL_VERSION);
    let mut object = (**cluster.store.cluster().unwrap()).clone();
    use_repository(&mut object.state, "/backups", Vec::new(), &RecoveryKey::from_random([1; 32]));
    cluster.put(object);
    cluster
}

#[test]
fn overriding_the_cluster_policy_needs_the_grant() {
    let mut spec = with_volume("a", "a_data");
    assert_eq!(try_deploy(&mut cluster(), &spec, &[]), "ok");
    for disabled in [true, false] {
        spec.volumes[0].backup = Some(v1::BackupPolicy { disabled, ..Default::default() });
        assert_needs(&mut cluster(), &spec, "backup=/backups");
        assert_needs(&mut cluster_at(PROTOCOL_VERSION), &spec, "backup=*");
    }
    (spec.volumes[0].name, spec.volumes[0].external) = ("/srv/other".into(), true);
    assert_eq!(try_deploy(&mut cluster(), &spec, &["backup=*"]), "bind=/srv/other");
}

#[test]
fn dump_needs_no_grant_unless_it_replaces_other_settings() {
    let mut cluster = cluster();
    let mut object = (**cluster.store.cluster().unwrap()).clone();
    object.state.backup.get_or_insert_default().policy = Some(v1::BackupPolicy::default());
    cluster.put(object);

    let plain = with_volume("a", "a_data");
    let with_policy = |policy: v1::BackupPolicy| {
        let mut spec = plain.clone();
        spec.volumes[0].backup = Some(policy);
        spec
    };
    let command = vec!["pg_dumpall".into()];
    let dump = v1::BackupDump { service: "a_web".into(), command, ..Default::default() };
    let only_dump = v1::BackupPolicy { dump: Some(dump), ..Default::default() };
    let scheduled = v1::BackupPolicy { schedule: "0 * * * *".into(), ..only_dump.clone() };
    let [only_dump, scheduled] = [only_dump, scheduled].map(with_policy);

    assert_eq!(try_deploy(&mut cluster, &only_dump, &[]), "ok");
    deploy_as_admin(&mut cluster, only_dump.clone());
    assert_eq!(try_deploy(&mut cluster, &plain, &[]), "ok");
    assert_eq!(try_deploy(&mut cluster, &scheduled, &[]), "backup=/backups");

    deploy_as_admin(&mut cluster, scheduled);
    assert_eq!(try_deploy(&mut cluster, &only_dump, &[]), "backup=/backups");
}

/// Returns a stack whose volume has the `dump` and `load` programs, unless they are empty.
fn with_commands(dump: &str, load: &str) -> StackSpec {
    let command = |program: &str| v1::BackupDump {
        service: "a_web".into(),
        command: vec![program.into()],
        ..Default::default()
    };
    let mut spec = with_volume("a", "a_data");
    spec.volumes[0].backup = (!dump.is_empty()).then(|| v1::BackupPolicy {
        dump: Some(command(dump)),
        load: Some(command(load)),
        ..Default::default()
    });
    spec
}

/// Returns a cluster in which the policy has backed up the volume `a_data`, and that has no stack.
fn cluster_with_backup() -> Cluster {
    let mut cluster = cluster();
    let mut object = (**cluster.store.cluster().unwrap()).clone();
    object.state.backup.get_or_insert_default().policy = Some(v1::BackupPolicy::default());
    cluster.put(object);

    let mut volume = Volume::with_id(shoal_proto::VolumeId::from_bits(1), "a_data");
    volume.backup.succeeded_at = Some(shoal_proto::Timestamp::default());
    cluster.put(volume);
    cluster
}

#[test]
fn commands_of_a_volume_with_backups_need_the_grant_unless_they_are_added() {
    let real = with_commands("pg_dumpall", "psql");
    for (old, new, expected) in [
        (with_commands("", ""), real.clone(), "ok"),
        (real.clone(), with_commands("date", "psql"), "backup=/backups"),
        (real.clone(), with_commands("pg_dumpall", "true"), "backup=/backups"),
        (real, with_commands("", ""), "backup=/backups"),
    ] {
        let mut cluster = cluster_with_backup();
        assert_eq!(try_deploy(&mut cluster, &old, &[]), "ok", "a removed stack returns");
        cluster.commit(|store, context, changes| {
            deploy_stack(store, old.clone(), true, context, changes).unwrap();
            let cause = Cause {
                origin: "deployed",
                kind: crate::store::RevisionKind::Deployed,
                author: None,
                source: None,
                after_failure: false,
            };
            history::record(store, "a", cause, context, changes).unwrap();
        });
        assert_eq!(try_deploy(&mut cluster, &new, &[]), expected);
        assert_eq!(try_deploy(&mut cluster, &new, &["backup=/backups"]), "ok");

        deploy_as_admin(&mut cluster, stack_spec("a", &["web"]));
        assert_eq!(try_deploy(&mut cluster, &old, &[]), "ok", "the volume returns as it was");
        assert_eq!(try_deploy(&mut cluster, &new, &[]), expected);
    }
}

#[test]
fn load_command_cannot_run_as_a_foreign_service() {
    let (mut cluster, mut spec) = (cluster(), with_volume("a", "a_data"));
    deploy_as_admin(&mut cluster, stack_spec("b", &["db"]));
    let load = v1::BackupDump {
        service: "b_db".into(),
        command: vec!["env".into()],
        ..Default::default()
    };
    spec.volumes[0].backup = Some(v1::BackupPolicy { load: Some(load), ..Default::default() });
    assert_eq!(try_deploy(&mut cluster, &spec, &["backup=*"]), "denied");
}

#[test]
fn backups_of_a_removed_volume_need_the_grant() {
    let source = v1::BackupSource { volume: "a_b_data".into(), ..Default::default() };
    let checked = Policy::new(&cluster().store, &deployer(&[])).check_backup_source(&source);
    assert_eq!(verdict(checked), "backup=/backups");
}

#[test]
fn only_an_admin_restores_host_paths_and_network_volumes() {
    for (name, shared, expected) in
        [("a_data", false, "ok"), ("a_nfs", true, "denied"), ("/srv/a", false, "denied")]
    {
        let (verdict, _) = cluster().propose(|store, context, changes| {
            let mut volume = Volume::new(name, context);
            volume.storage.shared = shared;
            let operation = volume.operation.insert(v1::VolumeOperation::default());
            operation.set_kind(v1::VolumeOperationKind::Restore);
            operation.set_phase(v1::VolumePhase::Online);
            changes.create(context, volume);
            authorize(store, &["host", "backup=*"], changes)
        });
        assert_eq!(verdict, expected, "{name}");
    }
}

#[test]
fn ending_backups_without_an_opt_out_needs_the_grant() {
    let (mut cluster, plain) = (cluster(), with_volume("a", "a_data"));
    let mut object = (**cluster.store.cluster().unwrap()).clone();
    object.state.backup.get_or_insert_default().policy = Some(v1::BackupPolicy::default());
    cluster.put(object);
    let mut spec = plain.clone();
    spec.volumes[0].backup = Some(v1::BackupPolicy { stop: true, ..Default::default() });
    deploy_as_admin(&mut cluster, spec);
    assert_needs(&mut cluster, &plain, "backup=/backups");

    deploy_as_admin(&mut cluster, plain.clone());
    if cluster.store.volume_by_name("a_data").is_none() {
        cluster.put(Volume::with_id(shoal_proto::VolumeId::from_bits(1), "a_data"));
    }
    let mut spec = plain;
    container(&mut spec, "web").mounts[0].disposable = true;
    assert_needs(&mut cluster, &spec, "backup=/backups");
}
