//! Tests of the group of a backup and the order of its steps.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    BackupDump, BackupRepository, BackupResult, PayloadKind, PayloadSpec, ReportVolumeStepRequest,
    StackSpec, StackVolume, VolumeOperation, VolumePhase, VolumeUser,
};

use super::*;
use crate::secrets_configs;
use crate::testing::{Cluster, node, service, stack, stack_spec};
use crate::volume_operation::{reconcile, report, start_copy, steps};

/// Each volume's name, which also selects its policy, and its services.
const VOLUMES: [(&str, &str); 8] = [
    ("data", "db"),
    ("shared", "db web"),
    ("uploads", "web"),
    ("unrelated", "cache"),
    ("weekly", "db"),
    ("dump", "db"),
    ("live", "db"),
    ("stop", "db"),
];

fn cluster() -> Cluster {
    let (mut cluster, mut app, mut host) = (Cluster::default(), stack(1, "app"), node(1));
    let state = shoal_proto::v1::ClusterState { protocol: PROTOCOL_VERSION, ..Default::default() };
    cluster.put(crate::store::Cluster { meta: Default::default(), state });
    host.description.protocol = PROTOCOL_VERSION;
    cluster.put(host);
    let declare = |(name, _): (&str, &str)| {
        let (location, password_secret) = ("/backups".into(), "key".into());
        let backup = Some(BackupPolicy {
            repository: Some(BackupRepository { location, password_secret, ..Default::default() }),
            schedule: if name == "weekly" { "@weekly" } else { "@daily" }.into(),
            pause: !["dump", "live", "stop"].contains(&name),
            stop: name == "stop",
            dump: (name == "dump").then(BackupDump::default),
            ..BackupPolicy::default()
        });
        StackVolume { name: name.into(), backup, ..StackVolume::default() }
    };
    app.spec =
        Arc::new(StackSpec { volumes: VOLUMES.map(declare).into(), ..stack_spec("app", &[]) });
    cluster.put(app);
    for (number, name) in [(1, "db"), (2, "web"), (3, "cache")] {
        cluster.put(service(number, name, 1));
    }
    cluster.commit(|store, context, changes| {
        let kind = PayloadKind::Secret.into();
        let secret = PayloadSpec { name: "key".into(), kind, ..PayloadSpec::default() };
        secrets_configs::create(store, secret, b"password", context, changes).unwrap();
        for (name, users) in VOLUMES {
            let mut volume = Volume::new(name, context);
            volume.relocate(&node(1), volume.copy_id.clone(), VolumeState::Ready);
            let user = |name: &str| VolumeUser { service: name.into(), ..VolumeUser::default() };
            volume.users = users.split(' ').map(user).collect();
            changes.create(context, volume);
        }
    });
    cluster
}

fn operation(cluster: &Cluster, name: &str) -> Option<VolumeOperation> {
    cluster.store.volume_by_name(name).unwrap().operation.clone()
}

fn start(cluster: &mut Cluster, name: &str, run_id: &str) -> Option<VolumeOperation> {
    cluster.commit(|store, context, changes| {
        let volume = (**store.volume_by_name(name).unwrap()).clone();
        let policy = backup_policy::effective(store, &volume, None).unwrap();
        begin(store, volume, policy, run_id, context, changes).is_ok()
    });
    operation(cluster, name)
}

/// Reports the current step of the operation on the volume `name`, and returns the next phase.
fn step(cluster: &mut Cluster, name: &str, has_results: bool) -> VolumePhase {
    let VolumeOperation { id, phase, jobs, .. } = operation(cluster, name).unwrap();
    let saved = jobs.into_keys().filter(|_| has_results);
    let results = saved.map(|name| (name, BackupResult::default())).collect();
    let request =
        ReportVolumeStepRequest { operation_id: id, phase, results, ..Default::default() };
    cluster.commit(|store, context, changes| report(store, node(1).id, &request, context, changes));
    cluster.commit(reconcile);
    operation(cluster, name).unwrap().phase()
}

#[test]
fn volumes_of_the_same_services_are_captured_together() {
    for (first, run_id, expected) in [
        ("data", "", "data shared uploads"),
        ("data", "run", "data shared uploads weekly"),
        ("stop", "", "data stop"),
        ("dump", "", "dump"),
        ("live", "", "live"),
    ] {
        let mut cluster = cluster();
        start(&mut cluster, first, run_id).unwrap();
        let secrets = steps::for_node(&cluster.store, node(1).id).steps.remove(0).job_secrets;
        assert_eq!(Vec::from_iter(secrets.into_keys()).join(" "), expected);
    }
}

#[test]
fn services_start_again_before_the_upload() {
    use VolumePhase::{Offline, Online, Stopping, Succeeded};

    let mut cluster = cluster();
    start(&mut cluster, "stop", "");
    // The fourth report repeats the first.
    let phases = [false, false, false, false, true].map(|saved| step(&mut cluster, "stop", saved));
    assert_eq!(phases, [Stopping, Offline, Online, Online, Succeeded]);

    // A node that cannot make a copy uploads in the first step, and nothing stops.
    start(&mut cluster, "stop", "");
    assert_eq!(step(&mut cluster, "stop", true), Succeeded);
}

#[test]
fn copy_leaves_the_record_of_its_original_unchanged() {
    let mut cluster = cluster();
    let original = Arc::clone(cluster.store.volume_by_name("dump").unwrap());
    cluster.commit(|store, context, changes| {
        let pair = (Arc::clone(&original), Volume::new("new", context));
        start_copy(store, &[pair], context, changes).unwrap()
    });
    assert!(operation(&cluster, "new").unwrap().originals["new"].policy.as_ref().unwrap().pause);
    assert_eq!([false; 3].map(|saved| step(&mut cluster, "new", saved))[2], VolumePhase::Succeeded);
    assert_eq!(cluster.store.volume_by_name("new").unwrap().state, VolumeState::Ready);
    assert_eq!(cluster.store.volume_by_name("dump"), Some(&original));
}
