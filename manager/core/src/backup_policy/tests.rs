//! Tests of the effective policy, the recovery keys and the coverage.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    Mount, MountType, SetBackupPolicyRequest, StackSpec, StackVolume, VolumeState,
};
use shoal_proto::volume::recovery_key::RecoveryKey;

use super::*;
use crate::backup::coverage;
use crate::testing::{Cluster, node, service, stack, stack_spec, task_spec_of};
use crate::{secrets_configs, store};

const BUCKET: &str = "s3:host/bucket";

fn at(location: &str) -> SetBackupPolicyRequest {
    let repository = Some(BackupRepository { location: location.into(), ..Default::default() });
    let policy = Some(BackupPolicy { repository, ..Default::default() });
    SetBackupPolicyRequest { policy, default_credentials: location.into(), ..Default::default() }
}

/// Applies `request`, offering the key number `new_key`.
fn set(
    cluster: &mut Cluster,
    request: &SetBackupPolicyRequest,
    new_key: u8,
) -> Result<(), PolicyError> {
    set_with(cluster, request, &key(new_key))
}

fn set_with(
    cluster: &mut Cluster,
    request: &SetBackupPolicyRequest,
    new_key: &RecoveryKey,
) -> Result<(), PolicyError> {
    let update = PolicyUpdate::new(&cluster.store, request, new_key, cluster.now)?;
    let mut object = (**cluster.store.cluster().unwrap()).clone();
    cluster.with(|_, context| update.apply(&mut object.state, context));
    cluster.put(object);
    Ok(())
}

fn key(number: u8) -> RecoveryKey {
    RecoveryKey::from_random([number; 32])
}

fn mount(source: &str) -> Mount {
    let kind = if source.starts_with('/') { MountType::Bind } else { MountType::Volume };
    Mount {
        r#type: kind.into(),
        source: source.into(),
        target: format!("/m/{source}"),
        ..Mount::default()
    }
}

fn with_options(source: &str, [kind, flags, device]: [&str; 3]) -> Mount {
    let options = [("type", kind), ("o", flags), ("device", device)];
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    Mount { volume: Some(v1::VolumeOptions { options, ..Default::default() }), ..mount(source) }
}

/// Returns a cluster with a policy, whose stack number 1 has written to `mounts`.
fn cluster(mounts: &[Mount]) -> Cluster {
    let (mut cluster, mut host, mut db) = (Cluster::default(), node(1), service(1, "s1_db", 1));
    let state = v1::ClusterState { protocol: PROTOCOL_VERSION, ..Default::default() };
    cluster.put(store::Cluster { meta: store::Meta::default(), state });
    host.description.protocol = PROTOCOL_VERSION;
    cluster.put(host);
    cluster.put(stack(1, "s1"));
    db.stack = Some(stack(1, "s1").id);
    task_spec_of(&mut db).container.get_or_insert_default().mounts = mounts.to_vec();
    cluster.put(db);
    cluster.commit(|_, context, changes| {
        for mount in mounts.iter().filter(|mount| mount.is_node_local()) {
            let mut volume = Volume::new(&mount.source, context);
            volume.relocate(&node(1), volume.copy_id.clone(), VolumeState::Ready);
            volume.add_user("s1_db", None, &mount.target);
            changes.create(context, volume);
        }
    });
    set(&mut cluster, &at(BUCKET), 1).unwrap();
    cluster
}

fn spec(number: u128, name: &str, policy: BackupPolicy) -> StackSpec {
    let volumes =
        vec![StackVolume { name: name.into(), backup: Some(policy), ..Default::default() }];
    StackSpec { volumes, ..stack_spec(&format!("s{number}"), &[]) }
}

fn declare(cluster: &mut Cluster, number: u128, name: &str, policy: BackupPolicy) {
    cluster.put(Stack { spec: Arc::new(spec(number, name, policy)), ..stack(number, "") });
}

fn policy_of(cluster: &Cluster, name: &str) -> Result<BackupPolicy, PolicyError> {
    effective(&cluster.store, cluster.store.volumes_named(name).next().unwrap(), None)
}

fn gaps(cluster: &Cluster) -> Vec<String> {
    coverage(&cluster.store).gaps.into_iter().map(|gap| gap.subject).collect()
}

fn edit_volume(cluster: &mut Cluster, name: &str, edit: impl FnOnce(&mut Volume)) {
    let mut volume = Volume::clone(cluster.store.volumes_named(name).next().unwrap());
    edit(&mut volume);
    cluster.put(volume);
}

fn omitted(cluster: &Cluster) -> Vec<String> {
    omissions(&cluster.store, "").into_iter().map(|omitted| omitted.subject).collect()
}

#[test]
fn covers_local_data_and_omits_the_rest_until_the_user_decides() {
    let mounts = [
        mount("data"),
        Mount { node_id: node(1).id.to_string(), ..mount("/shop/up") },
        mount("/srv/media"),
        with_options("disk", ["none", "bind", "/srv/disk"]),
        mount("/etc/localtime"),
        mount("/var/run/docker.sock"),
        Mount { read_only: true, ..mount("/etc") },
        with_options("memory", ["tmpfs", "size=1m", "tmpfs"]),
        Mount { disposable: true, ..mount("cache") },
        mount("/var/log"),
        Mount { shared_storage: true, ..mount("/mnt/nas") },
        with_options("nfs", ["nfs", "addr=10.0.0.1", ":/export"]),
    ];
    let mut cluster = cluster(&mounts);
    assert_eq!(covered(&cluster.store).len(), 4);
    assert_eq!(omitted(&cluster), ["path /mnt/nas", "path /var/log", "volume nfs"]);
    let listed = ["path /mnt/nas", "path /var/log", "volume cache", "volume nfs"];
    assert_eq!(gaps(&cluster), listed);

    for name in ["/mnt/nas", "/var/log", "nfs"] {
        declare(&mut cluster, 1, name, BackupPolicy { disabled: true, ..Default::default() });
        assert!(omitted(&cluster).len() == 2 && gaps(&cluster) == listed, "{name}");
    }
    declare(&mut cluster, 2, "/srv/media", BackupPolicy { disabled: true, ..Default::default() });
    assert!(policy_of(&cluster, "/srv/media").is_ok(), "stack 2 does not mount the path");
}

#[test]
fn path_of_a_global_service_is_omitted() {
    let mut cluster = cluster(&[]);
    let mut agent = service(2, "agent", 1);
    let mode = Some(v1::service_mode::Mode::Global(Default::default()));
    Arc::make_mut(&mut agent.spec).mode = Some(v1::ServiceMode { mode });
    task_spec_of(&mut agent).container.get_or_insert_default().mounts = vec![mount("/srv/spool")];
    cluster.put(agent);

    assert_eq!(omitted(&cluster), ["path /srv/spool"]);
    assert!(coverage(&cluster.store).gaps[0].reason.starts_with("a global service's path"));
}

#[test]
fn volume_is_covered_only_once_it_has_a_snapshot() {
    let anonymous = format!("{}-{}", shoal_proto::TaskId::from_bits(1), "0".repeat(16));
    let mut cluster = cluster(&[mount("data"), mount(&anonymous)]);
    let counts = |cluster: &Cluster| {
        let coverage = coverage(&cluster.store);
        (coverage.covered, coverage.pending)
    };
    assert_eq!(counts(&cluster), (0, 2));

    edit_volume(&mut cluster, &anonymous, |volume| volume.empty = true);
    assert_eq!(counts(&cluster), (0, 1));
    edit_volume(&mut cluster, "data", |volume| {
        volume.backup.succeeded_at = Some(Default::default())
    });
    assert_eq!(counts(&cluster), (1, 0));
}

#[test]
fn disposable_mount_ends_the_backups_only_of_written_data_at_its_target() {
    let mut volume = Volume::with_id(shoal_proto::VolumeId::from_bits(1), "generated");
    volume.state = VolumeState::Ready;
    volume.anonymous_mounts =
        vec![v1::AnonymousMount { target: "/db".into(), ..Default::default() }];

    for (target, empty, expected) in
        [("/db", false, true), ("/db", true, false), ("/c", false, false)]
    {
        let cache = Mount { target: target.into(), disposable: true, ..mount("") };
        assert_eq!(is_data_of(&Volume { empty, ..volume.clone() }, &cache), expected, "{target}");
    }
}

#[test]
fn size_limit_applies_to_undeclared_paths_without_a_larger_snapshot() {
    let mut cluster = cluster(&[mount("data"), mount("/srv/media")]);
    let limit = |cluster: &Cluster, name| {
        size_limit(&cluster.store, cluster.store.volumes_named(name).next().unwrap())
    };
    assert_eq!((limit(&cluster, "data"), limit(&cluster, "/srv/media")), (None, Some(10 << 30)));

    edit_volume(&mut cluster, "/srv/media", |volume| volume.backup.too_large = true);
    assert_eq!(omitted(&cluster), ["path /srv/media"]);
    assert_eq!(gaps(&cluster), ["path /srv/media on node node-1"]);

    let mut saved_before = cluster.clone();
    edit_volume(&mut saved_before, "/srv/media", |volume| {
        volume.backup.result.get_or_insert_default().size_bytes = 11 << 30;
    });
    declare(&mut cluster, 1, "/srv/media", BackupPolicy::default());
    for cluster in [&cluster, &saved_before] {
        assert!(limit(cluster, "/srv/media").is_none() && omitted(cluster).is_empty());
    }
}

#[test]
fn names_unrecorded_anonymous_volumes_and_a_local_repository() {
    use crate::testing::{placed, task};

    let mut cluster = cluster(&[mount("data")]);
    let mut running = placed(task(1, &service(1, "s1_db", 1), 1), 1, v1::TaskState::Running);
    running.status.anonymous_volumes = vec!["0123".into()];
    cluster.put(running);
    set(&mut cluster, &at("/backups"), 2).unwrap();
    assert_eq!(gaps(&cluster), ["loss of a node", "anonymous volumes of service s1_db"]);
    assert_eq!(omitted(&cluster), ["anonymous volumes of service s1_db"]);
}

#[test]
fn only_the_default_retention_follows_the_schedule() {
    let default = policy_of(&cluster(&[mount("data")]), "data").unwrap();
    let chosen = BackupPolicy { keep: [("last".into(), 3)].into(), ..Default::default() };
    let cases = [
        ("0 * * * *", Some(24)),
        ("30 6,18 * * 1-5", Some(24)),
        ("@hourly", Some(24)),
        ("0 3 * * *", None),
        ("@weekly", None),
    ];
    for (schedule, hourly) in cases {
        assert_eq!(inherited_keep(&default, schedule).get("hourly").copied(), hourly, "{schedule}");
        assert_eq!(inherited_keep(&chosen, schedule), chosen.keep);
    }
}

#[test]
fn overrides_apply_key_by_key_but_retention_stays_in_its_repository() {
    let mut cluster = cluster(&[mount("data")]);
    let default = policy_of(&cluster, "data").unwrap();
    assert!(default.pause && default.keep.contains_key("last"));
    declare(
        &mut cluster,
        1,
        "data",
        BackupPolicy { schedule: "@hourly".into(), ..Default::default() },
    );
    let mut expected = BackupPolicy { schedule: "@hourly".into(), pause: false, ..default.clone() };
    expected.keep.insert("hourly".into(), 24);
    assert_eq!(policy_of(&cluster, "data"), Ok(expected));

    let opt_out = BackupPolicy { disabled: true, ..Default::default() };
    declare(&mut cluster, 1, "data", opt_out);
    assert_eq!(gaps(&cluster), ["volume data"]);
    assert_eq!(for_restore(&cluster.store, "data", None, None), Ok(default));

    cluster.commit(|store, context, changes| {
        let secret = v1::PayloadSpec { name: "key".into(), ..Default::default() };
        secrets_configs::create(store, secret, b"password", context, changes).unwrap();
    });
    let own = BackupRepository {
        location: "/own".into(),
        password_secret: "key".into(),
        ..Default::default()
    };
    declare(&mut cluster, 1, "data", BackupPolicy { repository: Some(own), ..Default::default() });
    let own = policy_of(&cluster, "data").unwrap();
    assert!(own.keep.is_empty() && own.repository.unwrap().location == "/own/data");
}

#[test]
fn changing_the_location_or_the_key_keeps_earlier_backups_readable() {
    let mut cluster = cluster(&[mount("data")]);
    let repository = |cluster: &Cluster| policy_of(cluster, "data").unwrap().repository.unwrap();
    let mut used = vec![(repository(&cluster), 1, BUCKET)];
    set(&mut cluster, &at("s3:host/second"), 2).unwrap();
    used.push((repository(&cluster), 1, "s3:host/second"));
    let adopt =
        SetBackupPolicyRequest { recovery_key: key(3).expose().into(), ..at("s3:host/third") };
    set(&mut cluster, &adopt, 4).unwrap();
    used.push((repository(&cluster), 3, "s3:host/third"));
    set(&mut cluster, &at("s3:host/bucket/"), 5).unwrap();
    assert_eq!(repository(&cluster), used[0].0);
    for (repository, number, credentials) in used {
        let secrets = secrets(&cluster.store, &repository);
        assert_eq!(secrets.password, key(number).password("_volumes/data").as_bytes());
        assert_eq!(secrets.credentials, credentials.as_bytes());
    }
}

/// Replaces the key, and returns the new one.
fn rotate(cluster: &mut Cluster, number: u8) -> RecoveryKey {
    let request = SetBackupPolicyRequest { rotate_key: true, ..Default::default() };
    let new_key = RecoveryKey::replacement([number; 32]);
    set_with(cluster, &request, &new_key).unwrap();
    new_key
}

#[test]
fn replaced_keys_open_only_their_own_repositories_and_never_return() {
    let mut cluster = cluster(&[mount("data")]);
    set(&mut cluster, &at("s3:host/copy"), 9).unwrap();
    let second = rotate(&mut cluster, 2);
    let third = rotate(&mut cluster, 3);

    // The first location was last used with the first key.
    for location in ["s3:host/copy", BUCKET, "s3:host/new"] {
        set(&mut cluster, &at(location), 9).unwrap();
        let repository = policy_of(&cluster, "data").unwrap().repository.unwrap();
        let earlier = [key(1), second.clone()];
        let expected = third.secrets(location, "_volumes/data", location.as_bytes(), &earlier);
        assert_eq!(repository.location, third.repository(location, "_volumes/data"));
        assert_eq!(secrets(&cluster.store, &repository), expected);
    }

    for replaced in [key(1), second] {
        let request =
            SetBackupPolicyRequest { recovery_key: replaced.expose().into(), ..at(BUCKET) };
        assert_eq!(set(&mut cluster, &request, 9), Err(PolicyError::ReplacedKey));
    }
}

#[test]
fn credentials_are_used_or_refused() {
    let mut cluster = cluster(&[]);
    for (file, environment, key_id) in [
        (None, "AWS_ACCESS_KEY_ID=first", "first"),
        (None, "export AWS_ACCESS_KEY='second'", "second"),
        (None, "AWS_REGION=eu-west-1", "second"),
        (None, "", "second"),
        (Some("AWS_ACCESS_KEY_ID=file"), "AWS_ACCESS_KEY_ID=other", "file"),
        (Some(""), "", ""),
    ] {
        let request = SetBackupPolicyRequest {
            credentials: file.map(Vec::from),
            default_credentials: environment.into(),
            ..at(BUCKET)
        };
        set(&mut cluster, &request, 2).unwrap();
        assert_eq!(coverage(&cluster.store).access_key_id, key_id, "{file:?} {environment}");
    }

    let request = SetBackupPolicyRequest { credentials: Some("A=b".into()), ..at("/backups") };
    assert!(matches!(set(&mut cluster, &request, 2), Err(PolicyError::Invalid(_))));
}

#[test]
fn clients_cannot_select_a_derived_password() {
    let cluster = cluster(&[]);
    let repository = cluster_repository(&cluster.store);
    let found = for_restore(&cluster.store, "data", None, repository.as_ref());
    assert!(matches!(found, Err(PolicyError::Invalid(_))));
    let spec = spec(1, "data", BackupPolicy { repository, ..Default::default() });
    assert!(matches!(
        check_stack(&cluster.store, &spec, cluster.now),
        Err((_, PolicyError::Invalid(_)))
    ));
}

#[test]
fn rejects_invalid_settings() {
    let mut cluster = cluster(&[]);
    let edits: [fn(&mut BackupPolicy); 6] = [
        |policy| policy.schedule = "nightly".into(),
        |policy| policy.check_schedule = "0 0 30 2 *".into(),
        |policy| policy.time_zone = "Mars/Olympus".into(),
        |policy| policy.keep = [("days".into(), 1)].into(),
        |policy| policy.max_pause = Some(Default::default()),
        |policy| policy.stop = true,
    ];
    for edit in edits {
        let mut request = at(BUCKET);
        edit(request.policy.get_or_insert_default());
        assert!(set(&mut cluster, &request, 2).is_err(), "{request:?}");
    }
}

#[test]
fn dump_without_load_is_saved_but_reported() {
    let mut cluster = cluster(&[mount("data")]);
    for (load, count) in [(None, 1), (Some(Default::default()), 0)] {
        let policy = BackupPolicy { dump: Some(Default::default()), load, ..Default::default() };
        assert_eq!(deploy_warnings(&cluster.store, &spec(1, "data", policy.clone())).len(), count);
        declare(&mut cluster, 1, "data", policy);
        assert_eq!((covered(&cluster.store).len(), gaps(&cluster).len()), (1, count));
    }
}

#[test]
fn only_the_users_own_choices_are_deliberate_gaps() {
    let cache = Mount { disposable: true, ..mount("cache") };
    let nas = Mount { shared_storage: true, ..mount("/mnt/nas") };
    let mut cluster = cluster(&[mount("data"), mount("copy"), mount("left"), cache, nas]);
    declare(&mut cluster, 1, "data", BackupPolicy { disabled: true, ..Default::default() });
    edit_volume(&mut cluster, "left", |volume| volume.users.clear());
    edit_volume(&mut cluster, "copy", |volume| {
        volume.users.clear();
        volume.backup.restored = true;
    });

    let gaps = coverage(&cluster.store).gaps;
    let gap = |name: &str| gaps.iter().find(|gap| gap.volume == name).unwrap();
    for (name, deliberate) in
        [("data", true), ("cache", true), ("copy", true), ("left", false), ("/mnt/nas", false)]
    {
        assert_eq!(gap(name).deliberate, deliberate, "{name}");
    }
    assert_eq!((&*gap("/mnt/nas").service, &*gap("/mnt/nas").volume_id), ("s1_db", ""));
}

#[test]
fn snapshots_keep_their_location_after_the_policy_is_removed() {
    let mut cluster = cluster(&[mount("data")]);
    edit_volume(&mut cluster, "data", |volume| {
        volume.backup.succeeded_at = Some(Default::default())
    });
    let of_data = |cluster: &Cluster| {
        let volume = cluster.store.volumes_named("data").next().unwrap();
        let found = volume_coverage(&cluster.store, volume);
        (found.policy.is_some(), found.location)
    };
    assert_eq!(of_data(&cluster), (true, BUCKET.to_owned()));

    let mut object = (**cluster.store.cluster().unwrap()).clone();
    object.state.backup.as_mut().unwrap().policy = None;
    cluster.put(object);
    assert_eq!(of_data(&cluster), (false, BUCKET.to_owned()));
    assert_eq!(coverage(&cluster.store).location, BUCKET);
}
