//! Tests of clones, and of stacks that share volumes.

use shoal_proto::v1::{
    self, AlertCondition, ClusterState, ContainerSpec, Mount, MountType, PortSpec,
    ReplicatedJobMode, Schedule, ServiceSpec, StackVolume, VolumeOptions, VolumeReplicas,
    VolumeState, service_mode,
};
use shoal_proto::{NodeId, PROTOCOL_VERSION};

use super::*;
use crate::deploy::{WriterOptions, check_writers, update_service};
use crate::store::{self, Meta, Slot, Volume};
use crate::testing::{Cluster, declared, node, stack_spec, task};
use crate::volume::{self, mounts, placement};
use crate::volume_operation;

fn cluster() -> Cluster {
    let (mut cluster, mut host) = (Cluster::default(), node(1));
    let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    host.description.protocol = PROTOCOL_VERSION;
    host.description.volumes.insert("pgdata".to_owned(), Default::default());
    cluster.put(host);
    cluster
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    spec.task.get_or_insert_default().container.get_or_insert_default()
}

/// Builds a stack whose service `db` mounts `sources`. The project directory is `/project`.
fn project(name: &str, sources: &[&str]) -> StackSpec {
    let mut spec = stack_spec(name, &["db"]);
    for (index, source) in sources.iter().enumerate() {
        let mut mount = Mount {
            source: (*source).to_owned(),
            target: format!("/m{index}"),
            ..Mount::default()
        };
        if source.starts_with("/project") {
            mount.node_id = NodeId::from_bits(1).to_string();
        }
        if source.starts_with('/') {
            mount.set_type(MountType::Bind);
        } else {
            let nfs =
                [("type", "nfs"), ("device", "nas:/x")].into_iter().filter(|_| *source == "nfs");
            let options = nfs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            mount.volume = Some(VolumeOptions { options, ..Default::default() });
            let (key, name, options) =
                (format!("v{index}"), mount.source.clone(), mount.volume.clone());
            spec.volumes.push(StackVolume { key, name, options, ..Default::default() });
        }
        container(declared(&mut spec, "db")).mounts.push(mount);
    }
    spec
}

fn request<T, E>(
    cluster: &mut Cluster,
    run: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> Result<T, E>,
) -> Result<T, E> {
    let (result, changes) = cluster.propose(run);
    result.inspect(|_| drop(cluster.apply(changes)))
}

fn deploy(cluster: &mut Cluster, spec: StackSpec) -> Result<DeploySummary, DeployError> {
    request(cluster, |store, context, changes| deploy_stack(store, spec, true, context, changes))
}

fn update(
    cluster: &mut Cluster,
    edit: impl FnOnce(&mut ServiceSpec),
) -> Result<Vec<String>, DeployError> {
    request(cluster, |store, context, changes| {
        let service = store.service_by_name("stage_db").unwrap();
        let mut spec = (*service.spec).clone();
        edit(&mut spec);
        update_service(store, service, 0, spec, context, changes)?;
        check_writers(store, WriterOptions::default(), context, changes)
    })
}

fn clone_as(cluster: &mut Cluster, name: &str) -> Result<CloneSummary, CloneError> {
    let wanted =
        CloneStackRequest { stack: "live".into(), name: name.into(), ..Default::default() };
    request(cluster, |store, context, changes| create(store, &wanted, None, None, context, changes))
}

/// Records that `live_db` has written to a volume.
fn write(cluster: &mut Cluster, name: &str, slot: Option<Slot>) {
    let mut record = cluster.with(|_, context| Volume::new(name, context));
    (record.node, record.state, record.slot) =
        (Some(NodeId::from_bits(1)), VolumeState::Ready, slot);
    record.source = name.trim_end_matches(".slot2").to_owned();
    record.add_user("live_db", slot, "/m0");
    cluster.put(record);
}

fn port(published_port: u32) -> PortSpec {
    PortSpec { published_port, target_port: 80, ..PortSpec::default() }
}

fn staged(cluster: &Cluster) -> Arc<Service> {
    Arc::clone(cluster.store.service_by_name("stage_db").unwrap())
}

#[test]
fn overrides_survive_deploys_and_updates() {
    let file = |name| {
        let sources = [
            "pgdata",
            "nfs",
            "/srv/media",
            "/project/up",
            "/project/up/a",
            "/var/run/docker.sock",
            "/run",
        ];
        let mut spec = project(name, &sources);
        let network = spec.networks[0].spec.get_or_insert_default();
        (network.name, network.subnet) = ("backend".into(), "172.30.0.0/24".into());
        let db = declared(&mut spec, "db");
        db.ports.push(port(8080));
        db.labels.insert("traefik.http.routers.shop.rule".into(), "Host(`shop.test`)".into());
        db.task.get_or_insert_default().networks[0].address = "172.30.0.5".into();
        container(db).name = "postgres".into();
        spec
    };
    let mut cluster = cluster();
    deploy(&mut cluster, file("live")).unwrap();
    clone_as(&mut cluster, "stage").unwrap();
    let db = staged(&cluster);
    let mounted =
        mounts::of_service(&db).map(|mount| (&*mount.source, &*mount.subpath, mount.read_only));
    let expected = [
        ("stage_v0", "", false),
        ("stage_v1", "", true),
        ("/srv/media", "", true),
        ("stage_path-up", "", false),
        ("stage_path-up", "a", false),
    ];
    assert_eq!(Vec::from_iter(mounted), expected);
    assert!(db.is_stopped() && db.spec.ports.is_empty() && db.container_name().is_none());
    assert!(db.spec.labels.keys().all(|key| !key.starts_with("traefik")));
    let attached = &db.spec.task().networks[0];
    assert_eq!((&*attached.address, attached.aliases.join(" ")), ("", "postgres live_db".into()));
    assert_eq!(
        attached.network_id,
        cluster.store.network_by_name("stage_backend").unwrap().id.to_string()
    );

    let revision = history::as_running(&cluster.store, "stage").unwrap().snapshot;
    for spec in [file("stage"), revision] {
        deploy(&mut cluster, spec).unwrap();
        assert_eq!(staged(&cluster).spec, db.spec);
    }
    update(&mut cluster, |spec| container(spec).env.push("A=b".into())).unwrap();
    let edits: [fn(&mut ServiceSpec); 5] = [
        |spec| spec.ports.push(port(9090)),
        |spec| container(spec).mounts[0].source = "pgdata".into(),
        |spec| container(spec).mounts[2].read_only = false,
        |spec| container(spec).pid_mode = "service:live_db".into(),
        |spec| spec.task.get_or_insert_default().networks[0].network_id = "backend".into(),
    ];
    for edit in edits {
        let refused = update(&mut cluster, edit);
        assert!(matches!(refused, Err(DeployError::CloneOverride { .. })), "{refused:?}");
    }

    let mut spec = file("stage");
    declared(&mut spec, "db").ports.push(port(9090));
    declared(&mut spec, "db").labels.insert("shoal.clone.publish".into(), "stage".into());
    deploy(&mut cluster, spec).unwrap();
    assert_eq!(staged(&cluster).spec.ports, [port(9090)]);
}

#[test]
fn note_names_the_label_that_would_publish_a_host_or_a_port() {
    let site = |name: &str, host: &str, number: u32| {
        let mut spec = project(name, &[]);
        let service = declared(&mut spec, "db");
        service.ports.push(port(number));
        service.routes.push(v1::HttpRoute { host: host.into(), port: 80, ..Default::default() });
        spec
    };
    let mut cluster = cluster();
    let mut live = project("live", &[]);
    declared(&mut live, "db").ports.push(port(8080));
    deploy(&mut cluster, live).unwrap();
    clone_as(&mut cluster, "stage").unwrap();

    let notes = crate::deploy::isolate_clone(&cluster.store, &mut site("stage", "pr.test", 8080));
    for expected in [
        "service stage_db: does not serve pr.test without the label shoal.clone.publish=stage",
        "service stage_db: does not publish port 8080/tcp, which stack live has",
    ] {
        assert!(notes.iter().any(|note| note == expected), "{notes:#?}");
    }
}

#[test]
fn clone_leaves_foreign_networks_and_runs_no_cron_job() {
    for network in ["host", "proxy_net"] {
        let (mut cluster, mut spec) = (cluster(), project("live", &[]));
        deploy(&mut cluster, project("proxy", &[])).unwrap();
        spec.networks[0].external = true;
        spec.networks[0].spec.get_or_insert_default().name = network.into();
        let job = ReplicatedJobMode { max_concurrent: 1, total_completions: 1 };
        let db = declared(&mut spec, "db");
        db.mode.get_or_insert_default().mode = Some(service_mode::Mode::ReplicatedJob(job));
        (db.update, db.rollback) = (None, None);
        db.schedule = Some(Schedule { cron: "@hourly".into(), ..Default::default() });
        deploy(&mut cluster, spec).unwrap();
        clone_as(&mut cluster, "stage").unwrap();
        let db = staged(&cluster);
        let joined =
            lookup::network(&cluster.store, &db.spec.task().networks[0].network_id).unwrap();
        assert_eq!(joined.stack, db.stack);
        assert!(db.spec.schedule.as_ref().unwrap().suspended);
    }
}

#[test]
fn no_slot_starts_without_its_data() {
    let (mut cluster, mut spec) = (cluster(), project("live", &["pgdata"]));
    container(declared(&mut spec, "db")).mounts[0].set_replicas(VolumeReplicas::Separate);
    deploy(&mut cluster, spec).unwrap();
    write(&mut cluster, "pgdata", Some(Slot(1)));
    write(&mut cluster, "pgdata.slot2", Some(Slot(2)));
    let operations = Vec::from_iter(clone_as(&mut cluster, "stage").unwrap().operations);
    let obstacle = |cluster: &Cluster, slot| {
        let placed = placement::for_task(&cluster.store, &task(1, &staged(cluster), slot));
        placed.err().map(|reason| reason.to_string()).unwrap_or_default()
    };
    assert!(obstacle(&cluster, 1).contains("waiting for"));
    cluster
        .commit(|store, context, changes| {
            volume_operation::cancel(store, &operations[0], "canceled by ann", context, changes)
        })
        .unwrap();
    assert!(obstacle(&cluster, 1).contains("stage_v0 did not receive"));
    cluster
        .commit(|store, context, changes| volume::reset(store, "stage_v0", context, changes))
        .unwrap();
    assert_eq!(obstacle(&cluster, 1), "");
    assert!(obstacle(&cluster, 2).contains("stage_v0.slot2 did not receive"));
}

#[test]
fn backup_that_lacks_a_covered_volume_is_refused() {
    let (mut cluster, mut spec) = (cluster(), project("live", &["pgdata"]));
    let secret = Some(v1::PayloadSpec { name: "key".into(), ..Default::default() });
    spec.payloads.push(v1::StackPayload {
        key: "key".into(),
        spec: secret,
        data: b"x".into(),
        ..Default::default()
    });
    let repository = Some(v1::BackupRepository {
        location: "/backups".into(),
        password_secret: "key".into(),
        ..Default::default()
    });
    spec.volumes[0].backup = Some(v1::BackupPolicy { repository, ..Default::default() });
    deploy(&mut cluster, spec).unwrap();
    write(&mut cluster, "pgdata", None);
    let point = RestorePoint {
        exact: None,
        image_platforms: Vec::new(),
        backup: None,
        store: cluster.store.clone(),
        revision: history::as_running(&cluster.store, "live").unwrap(),
        volumes: Vec::new(),
        images: Vec::new(),
        warnings: Vec::new(),
    };
    let wanted = CloneStackRequest { name: "stage".into(), ..Default::default() };
    let refused = request(&mut cluster, |store, context, changes| {
        create(store, &wanted, Some(&point), None, context, changes)
    });
    assert!(matches!(refused, Err(CloneError::NoSnapshot(_))), "{refused:?}");
}

#[test]
fn clone_never_takes_existing_names() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &["pg_data"])).unwrap();
    write(&mut cluster, "old_v0", None);
    assert!(matches!(clone_as(&mut cluster, "live"), Err(CloneError::Exists(_))));
    assert!(matches!(clone_as(&mut cluster, "a/b"), Err(CloneError::Name(_))));
    assert!(matches!(clone_as(&mut cluster, "pg"), Err(CloneError::Prefix(..))));
    assert!(matches!(clone_as(&mut cluster, "old"), Err(CloneError::VolumeExists(_))));
    clone_as(&mut cluster, "live_staging").unwrap();
}

#[test]
fn alerts_of_a_clone_are_not_announced() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &[])).unwrap();
    clone_as(&mut cluster, "stage").unwrap();
    let is_silent = |stack| {
        crate::alert::silence::applies(
            &cluster.store,
            stack,
            "",
            AlertCondition::CrashLoop,
            cluster.now,
        )
    };
    assert!(is_silent("stage") && !is_silent("live"));
}

#[test]
fn second_writer_must_declare_the_volume_external() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &["pgdata"])).unwrap();
    let is_refused = |error| matches!(error, DeployError::SharedVolume { services, .. } if services == ["live_db"]);
    let mut spec = project("stage", &["pgdata"]);
    assert!(deploy(&mut cluster, spec.clone()).is_err_and(is_refused));
    let mut reader = spec.clone();
    container(declared(&mut reader, "db")).mounts[0].read_only = true;
    deploy(&mut cluster, reader).unwrap();
    assert!(deploy(&mut cluster, spec.clone()).is_err_and(is_refused));
    assert!(
        update(&mut cluster, |spec| container(spec).mounts[0].read_only = false)
            .is_err_and(is_refused)
    );

    spec.volumes[0].external = true;
    assert!(deploy(&mut cluster, spec).unwrap().warnings.is_empty());
    assert!(
        deploy(&mut cluster, project("live", &["pgdata", "/project/up"]))
            .unwrap()
            .warnings
            .is_empty()
    );
    let warnings = deploy(&mut cluster, project("stage", &["pgdata"])).unwrap().warnings;
    assert_eq!(
        warnings.iter().filter(|warning| warning.contains("also written by live_db")).count(),
        1
    );
}

#[test]
fn second_writer_of_a_host_path_must_mark_it_as_shared() {
    for source in ["/project/pg", "/srv/pg", "bound"] {
        let stack = |name: &str| {
            let own = source.replace("bound", &format!("{name}_bound"));
            let mut spec = project(name, &[&own]);
            if source == "bound" {
                let options = [("type", "none"), ("o", "bind"), ("device", "/srv/pg")];
                let mount = &mut container(declared(&mut spec, "db")).mounts[0];
                mount.volume.get_or_insert_default().options =
                    options.map(|(key, value)| (key.into(), value.into())).into();
                spec.volumes[0].options = mount.volume.clone();
            }
            spec
        };
        let (mut cluster, mut second) = (cluster(), stack("stage"));
        deploy(&mut cluster, stack("live")).unwrap();
        let refused = deploy(&mut cluster, second.clone());
        assert!(matches!(refused, Err(DeployError::SharedMount { .. })), "{source}: {refused:?}");
        container(declared(&mut second, "db")).mounts[0]
            .set_replicas(shoal_proto::v1::VolumeReplicas::Shared);
        for spec in [second, stack("live")] {
            assert_eq!(deploy(&mut cluster, spec).unwrap().warnings, [""; 0]);
        }
    }
}

#[test]
fn mount_added_to_a_service_must_not_write_to_another_stacks_volume() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &["pgdata"])).unwrap();
    deploy(&mut cluster, project("stage", &["other"])).unwrap();
    let refused = update(&mut cluster, |spec| container(spec).mounts[0].source = "pgdata".into());
    assert!(matches!(refused, Err(DeployError::SharedMount { .. })));
}

#[test]
fn clone_has_no_privileges_or_socket_directory_unless_it_opts_in() {
    let mut spec = project("stage", &["/srv/sockets"]);
    let origin = shoal_proto::v1::CloneOrigin { stack: "live".into(), ..Default::default() };
    spec.clone_origin = Some(origin);
    let own = container(declared(&mut spec, "db"));
    (own.privileged, own.mounts[0].target) = (true, "/var/run/postgresql".into());
    for (label, is_kept) in [("other", false), ("stage", true)] {
        let mut spec = spec.clone();
        declared(&mut spec, "db").labels.insert("shoal.clone.host-access".into(), label.into());
        crate::deploy::isolate_clone(&cluster().store, &mut spec);
        let own = container(declared(&mut spec, "db"));
        assert_eq!(own.privileged, is_kept);
        assert!(own.mounts[0].source.starts_with("stage_"));
    }
}

#[test]
fn subdirectories_and_services_outside_stacks_are_second_writers_too() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &["pgdata", "/project/data"])).unwrap();
    let nested = deploy(&mut cluster, project("stage", &["/project/data/pg"]));
    assert!(matches!(nested, Err(DeployError::SharedMount { .. })), "{nested:?}");

    let mut spec = declared(&mut project("single", &["pgdata"]), "db").clone();
    spec.task.get_or_insert_default().networks.clear();
    let created = request(&mut cluster, |store, context, changes| {
        crate::deploy::create_service(store, spec, context, changes)?;
        check_writers(store, WriterOptions::default(), context, changes)
    });
    assert!(matches!(created, Err(DeployError::SharedMount { .. })), "{created:?}");
}

fn promote_stack(cluster: &mut Cluster, name: &str) -> Result<Vec<String>, CloneError> {
    request(cluster, |store, context, changes| promote(store, name, None, context, changes))
}

#[test]
fn promotion_is_a_revision_that_no_rollback_undoes() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &["live_data"])).unwrap();
    clone_as(&mut cluster, "stage").unwrap();
    let refusal = promote_stack(&mut cluster, "live").unwrap_err().to_string();
    assert!(refusal.contains("ctl stack source update PRODUCTION --follow live"), "{refusal}");

    promote_stack(&mut cluster, "stage").unwrap();
    assert_eq!(cluster.store.latest_revision("stage").unwrap().origin, "promoted");

    cluster.commit(|store, context, changes| {
        let stack = store.stack_by_name("stage").unwrap();
        let first = store.stack_revisions(stack.id).next().unwrap();
        assert!(first.snapshot.clone_origin.is_some());
        history::roll_back(store, first, history::RollbackOptions::default(), context, changes)
            .unwrap();
    });
    assert_eq!(cluster.store.stack_by_name("stage").unwrap().spec.clone_origin, None);
}

#[test]
fn clone_is_not_promoted_before_its_data_arrives() {
    let mut cluster = cluster();
    deploy(&mut cluster, project("live", &["live_data"])).unwrap();
    write(&mut cluster, "live_data", None);
    clone_as(&mut cluster, "stage").unwrap();
    assert!(matches!(promote_stack(&mut cluster, "stage"), Err(CloneError::Copying(_))));
}
