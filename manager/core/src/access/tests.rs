//! Tests of the limits of deployers and viewers.

mod backups;
mod forward_auth;
mod git_source;
mod image_tags;
mod listing;
mod narrowing;
mod one_off;
mod ownership;
mod quota;
mod removal;

use prost::Message as _;
use shoal_proto::api::descriptor::DESCRIPTORS;
use shoal_proto::v1::{self, ContainerSpec, MountType, PayloadKind, StackSpec};

use super::*;
use crate::deploy::{DeployError, deploy_stack, scale_service, update_service};
use crate::store::Changes;
use crate::testing::{Cluster, declared, node, stack_spec};

fn deployer(grants: &[&str]) -> Access {
    let grants = grants.iter().map(|grant| (*grant).to_owned()).collect();
    Access { role: UserRole::Deployer.into(), stacks: vec!["a".to_owned()], grants }
}

fn container<'a>(spec: &'a mut StackSpec, name: &str) -> &'a mut ContainerSpec {
    declared(spec, name).task.get_or_insert_default().container.get_or_insert_default()
}

fn mount(kind: MountType, source: &str) -> Vec<v1::Mount> {
    vec![v1::Mount {
        r#type: kind.into(),
        source: source.into(),
        target: "/m".into(),
        ..Default::default()
    }]
}

fn with_volume(stack: &str, name: &str) -> StackSpec {
    let mut spec = stack_spec(stack, &["web"]);
    container(&mut spec, "web").mounts = mount(MountType::Volume, name);
    spec.volumes =
        vec![v1::StackVolume { key: "v".into(), name: name.into(), ..Default::default() }];
    spec
}

fn with_secret(mut spec: StackSpec) -> StackSpec {
    let secret = v1::PayloadSpec { name: format!("{}_key", spec.name), ..Default::default() };
    spec.payloads = vec![v1::StackPayload {
        key: "key".into(),
        spec: Some(secret),
        data: b"x".into(),
        ..Default::default()
    }];
    spec
}

/// Returns the grants that a result asks for, "denied" for other denials, or "ok".
fn verdict(result: Result<(), Denied>) -> String {
    match result {
        Ok(()) => "ok".to_owned(),
        Err(Denied::Grant { grant, .. }) => grant.to_string(),
        Err(Denied::Grants(needs)) => {
            Vec::from_iter(needs.iter().map(|need| need.grant.to_string())).join(" ")
        }
        Err(_) => "denied".to_owned(),
    }
}

fn authorize(store: &Store, grants: &[&str], changes: &mut Changes) -> String {
    verdict(Policy::new(store, &deployer(grants)).authorize_changes(changes))
}

fn try_deploy(cluster: &mut Cluster, spec: &StackSpec, grants: &[&str]) -> String {
    let (verdict, _) = cluster.propose(|store, context, changes| {
        deploy_stack(store, spec.clone(), false, context, changes).unwrap();
        authorize(store, grants, changes)
    });
    verdict
}

fn deploy_as_admin(cluster: &mut Cluster, spec: StackSpec) {
    cluster
        .commit(|store, context, changes| deploy_stack(store, spec, true, context, changes))
        .unwrap();
}

fn assert_needs(cluster: &mut Cluster, spec: &StackSpec, grant: &str) {
    assert_eq!(try_deploy(cluster, spec, &[]), grant, "{spec:?}");
    assert_eq!(try_deploy(cluster, spec, &[grant]), "ok", "{spec:?}");
}

#[test]
fn git_source_shares_no_build_cache_with_the_deployers_of_its_stack() {
    let (store, access) = (Store::default(), deployer(&[]));
    let scopes = ["git:a", "token:ci"].map(|user| {
        let mut spec = v1::BuildSpec::default();
        Policy::new(&store, &access).for_user(user).confine_build(&mut spec).unwrap();
        spec.cache_scope
    });
    assert_eq!(scopes, ["[git:a]", "[a]"]);
}

#[test]
fn git_source_compares_the_checkout_that_its_stack_mounts_without_a_grant() {
    let mut cluster = ownership::cluster_at(shoal_proto::PROTOCOL_VERSION);
    deploy_as_admin(&mut cluster, stack_spec("a", &["web"]));
    let mut web = crate::store::Service::clone(cluster.store.service_by_name("a_web").unwrap());
    let task = std::sync::Arc::make_mut(&mut web.spec).task.get_or_insert_default();
    let mounts = &mut task.container.get_or_insert_default().mounts;
    *mounts = [mount(MountType::Bind, "/srv/a/conf"), mount(MountType::Bind, "/etc")].concat();
    mounts[0].node_id = "n1".to_owned();
    cluster.put(web);

    let access = deployer(&[]);
    for (user, path, expected) in [
        ("git:a", "/srv/a/conf", "ok"),
        ("git:a", "/srv/a", "bind=/srv/a"),
        ("git:a", "/etc", "bind=/etc"),
        ("git:b", "/srv/a/conf", "bind=/srv/a/conf"),
        ("token:ci", "/srv/a/conf", "bind=/srv/a/conf"),
    ] {
        let policy = Policy::new(&cluster.store, &access).for_user(user);
        assert_eq!(verdict(policy.check_compared(path)), expected, "{user} {path}");
    }
}

#[test]
fn allowlist_names_only_existing_fields() {
    for (name, fields) in allowlist::ALLOWED {
        let message = DESCRIPTORS.all_messages().find(|message| message.name() == *name).unwrap();
        for field in fields.split(' ') {
            assert!(message.get_field_by_name(field).is_some(), "{name}.{field}");
        }
    }
}

#[test]
fn deployer_cannot_feed_an_image_to_a_privileged_service() {
    let mut cluster = ownership::cluster_at(shoal_proto::PROTOCOL_VERSION);
    let mut spec = stack_spec("a", &["web"]);
    let web = container(&mut spec, "web");
    (web.image, web.privileged) = ("cluster/a-web:1@sha256:1".to_owned(), true);
    deploy_as_admin(&mut cluster, spec.clone());
    let push =
        |store: &Store| verdict(Policy::new(store, &deployer(&[])).check_tag("cluster/a-web:1"));
    assert_eq!(push(&cluster.store), "ok");
    declared(&mut spec, "web")
        .image_update
        .get_or_insert_default()
        .set_mode(v1::ImageUpdateMode::Auto);
    assert_needs(&mut cluster, &spec, "host");
    deploy_as_admin(&mut cluster, spec);
    assert_eq!(push(&cluster.store), "image=cluster/a-web");
}

#[test]
fn stack_with_a_similar_name_cannot_read_the_project_files_of_another() {
    let mut cluster = ownership::cluster_at(shoal_proto::PROTOCOL_VERSION);
    deploy_as_admin(&mut cluster, stack_spec("bank-project", &["web"]));
    deploy_as_admin(&mut cluster, stack_spec("bank", &["web"]));
    let mut web = crate::store::Service::clone(cluster.store.service_by_name("bank_web").unwrap());
    let task = std::sync::Arc::make_mut(&mut web.spec).task.get_or_insert_default();
    let image = "bank-project-files:1@sha256:1".to_owned();
    let files = v1::PayloadReference { image, ..Default::default() };
    task.container.get_or_insert_default().payloads.push(files);
    cluster.put(web);

    let access = Access { stacks: vec!["bank-*".to_owned()], ..deployer(&[]) };
    let policy = Policy::new(&cluster.store, &access);
    assert_eq!(verdict(policy.check_image_use("bank-project-files:1")), "image=bank-project-files");
    assert!(policy.image_reader().other_repositories.contains(&"bank-project-files".to_owned()));
}

#[test]
fn no_grant_opens_a_service_with_the_docker_socket() {
    for source in ["/var/run/docker.sock", shoal_proto::spec::docker_socket::VIEWER_SOURCE] {
        let (mut cluster, plain) = (Cluster::default(), stack_spec("a", &["web"]));
        let mut spec = plain.clone();
        container(&mut spec, "web").mounts = mount(MountType::Bind, source);
        assert_eq!(try_deploy(&mut cluster, &spec, &["host"]), "denied");
        deploy_as_admin(&mut cluster, spec.clone());
        assert_eq!(try_deploy(&mut cluster, &spec, &[]), "ok", "the service is unchanged");
        assert_eq!(try_deploy(&mut cluster, &plain, &["host"]), "denied");
        let entered =
            Policy::new(&cluster.store, &deployer(&["host"])).check_entered(vec!["a_web"]);
        assert_eq!(verdict(entered), "denied");
    }
}

#[test]
fn host_access_needs_the_grant_that_the_error_names() {
    fn log(name: &str, option: &str, value: &str) -> Option<v1::LogDriver> {
        Some(v1::LogDriver { name: name.into(), options: [(option.into(), value.into())].into() })
    }
    type Edit = fn(&mut ContainerSpec);
    let cases: [(&str, Edit); 14] = [
        ("ok", |spec| spec.cap_add = vec!["CAP_CHOWN".into()]),
        ("ok", |spec| spec.mounts = mount(MountType::Volume, "{{.Service.Name}}-{{.Task.Slot}}")),
        ("host", |spec| spec.privileged = true),
        ("host", |spec| spec.pid_mode = "host".into()),
        ("host", |spec| spec.cgroup_parent = "system.slice".into()),
        ("host", |spec| spec.security = vec!["label=type:spc_t".into()]),
        ("host", |spec| spec.security = vec!["seccomp=unconfined".into()]),
        ("host", |spec| {
            spec.pre_stop =
                vec![v1::Hook { command: vec!["x".into()], privileged: true, ..Default::default() }]
        }),
        ("host", |spec| spec.log = log("syslog", "syslog-address", "unix:///run/shoal/shoal.sock")),
        ("log=fluentd", |spec| spec.log = log("fluentd", "tag", "x")),
        ("log=http://logs/push", |spec| spec.log = log("loki", "loki-url", "http://u:p@logs/push")),
        ("capability=SYS_ADMIN", |spec| spec.cap_add = vec!["CAP_SYS_ADMIN".into()]),
        ("bind=/etc", |spec| spec.mounts = mount(MountType::Bind, "/etc")),
        ("volume=other", |spec| spec.mounts = mount(MountType::Volume, "other")),
    ];
    for (grant, edit) in cases {
        let mut spec = stack_spec("a", &["web"]);
        edit(container(&mut spec, "web"));
        assert_needs(&mut Cluster::default(), &spec, grant);
    }
    assert_eq!(
        try_deploy(&mut Cluster::default(), &stack_spec("b", &["web"]), &["host"]),
        "denied"
    );
}

#[test]
fn cloud_metadata_needs_a_grant() {
    let mut spec = stack_spec("a", &["web"]);
    declared(&mut spec, "web").cloud_metadata = Some(true);
    assert_needs(
        &mut ownership::cluster_at(shoal_proto::PROTOCOL_VERSION),
        &spec,
        "cloud-metadata",
    );
}

#[test]
fn bind_mounts_are_strict_without_the_host_grant() {
    for (grant, expected) in [("bind=/srv/a", true), ("host", false)] {
        let mut spec = stack_spec("a", &["web"]);
        container(&mut spec, "web").mounts = mount(MountType::Bind, "/srv/a");
        let mut cluster = Cluster::default();
        cluster.commit(|store, context, changes| {
            deploy_stack(store, spec.clone(), false, context, changes).unwrap();
            assert_eq!(authorize(store, &[grant], changes), "ok");
        });
        assert_eq!(cluster.store.service_by_name("a_web").unwrap().strict_mounts, expected);
    }
}

#[test]
fn backup_repository_and_subnet_need_grants() {
    let cluster = &mut Cluster::default();
    let mut spec = with_secret(with_volume("a", "a_data"));
    let repository = v1::BackupRepository {
        location: "/backups/a".into(),
        password_secret: "a_key".into(),
        ..Default::default()
    };
    spec.volumes[0].backup =
        Some(v1::BackupPolicy { repository: Some(repository), ..Default::default() });
    assert_needs(cluster, &spec, "backup=/backups/a");
    let grant: Grant = "backup=/backups/*".parse().unwrap();
    assert!(!grant.covers(GrantKind::Backup, "/backups/../etc"));

    let mut spec = stack_spec("a", &["web"]);
    spec.networks[0].spec.get_or_insert_default().subnet = "192.168.7.0/24".into();
    assert_needs(cluster, &spec, "subnet=192.168.7.0/24");
    cluster.put(crate::testing::edge_cluster(&[]));
    let mut routed = stack_spec("a", &["web"]);
    routed.networks[0]
        .spec
        .get_or_insert_default()
        .bridge
        .get_or_insert_default()
        .disable_masquerade = true;
    assert_needs(cluster, &routed, "host");
    // Recreating a network needs the same permissions as creating it.
    let cluster = &mut Cluster::default();
    deploy_as_admin(cluster, stack_spec("a", &["web"]));
    assert_needs(cluster, &spec, "subnet=192.168.7.0/24");
    let labels = &mut spec.networks[0].spec.get_or_insert_default().labels;
    labels.insert(shoal_proto::spec::label::SHARED_SUBNET_LABEL.into(), "true".into());
    assert_eq!(try_deploy(cluster, &spec, &["subnet=192.168.7.0/24"]), "denied");
}

#[test]
fn equal_volume_names_do_not_cross_stacks() {
    let mut thief = with_volume("a", "a_b_c");
    thief.volumes.clear();
    let task = thief.services[0].spec.get_or_insert_default().task.get_or_insert_default();
    task.container.get_or_insert_default().mounts[0].set_replicas(v1::VolumeReplicas::Shared);
    let deployed = &mut Cluster::default();
    deploy_as_admin(deployed, with_volume("a_b", "a_b_c"));
    assert_needs(deployed, &thief, "volume=a_b_c");

    // A removed stack, a standalone container or an admin has left the volume behind.
    for (stack, external_storage, grant) in [
        ("a_b", false, "volume=a_b_c"),
        ("", false, "volume=a_b_c"),
        ("a", true, "host"),
        ("a", false, "ok"),
    ] {
        let (cluster, mut holder) = (&mut Cluster::default(), node(1));
        let copy = v1::VolumeCopy { stack: stack.into(), external_storage, ..Default::default() };
        holder.description.volumes.insert("a_b_c".into(), copy);
        cluster.put(holder);
        assert_needs(cluster, &thief, grant);
    }

    let squatted = &mut Cluster::default();
    deploy_as_admin(squatted, thief);
    let (result, _) = squatted.propose(|store, context, changes| {
        deploy_stack(store, with_volume("a_b", "a_b_c"), false, context, changes)
    });
    assert!(matches!(result, Err(DeployError::VolumeCollision { .. })), "{result:?}");
}

#[test]
fn templates_and_container_names_do_not_resolve_to_another_stack() {
    let cluster = &mut Cluster::default();
    deploy_as_admin(cluster, with_volume("a_v1", "a_v1_data"));
    for source in ["a_v{{.Task.Slot}}_data", "a_v {{- .Task.Slot}}_data"] {
        let mut spec = stack_spec("a", &["web"]);
        container(&mut spec, "web").mounts = mount(MountType::Volume, source);
        assert_eq!(try_deploy(cluster, &spec, &[]), format!("volume={source}"));
    }
    for (name, expected) in [("web", "ok"), ("a_v1_web", "denied"), ("a_v1_web.1", "denied")] {
        let mut spec = stack_spec("a", &["web"]);
        container(&mut spec, "web").name = name.into();
        assert_eq!(try_deploy(cluster, &spec, &[]), expected, "{name}");
    }
}

#[test]
fn automatic_rollback_cannot_restore_host_access() {
    let (cluster, mut spec) = (&mut Cluster::default(), stack_spec("a", &["web"]));
    let update = declared(&mut spec, "web").update.get_or_insert_default();
    update.set_failure_action(v1::UpdateFailureAction::Rollback);
    for (image, privileged) in [("a-old:1", true), ("app:2", false), ("app:3", false)] {
        container(&mut spec, "web").image = image.into();
        container(&mut spec, "web").privileged = privileged;
        deploy_as_admin(cluster, spec.clone());
    }
    let service = cluster.store.service_by_name("a_web").unwrap().id;
    let mut last = (**cluster.store.revisions(service).next_back().unwrap()).clone();
    last.failed = true;
    cluster.put(last);
    // A new spec falls back to revision 2, but the spec of revision 2 falls back to revision 1.
    for (image, grant) in [("app:4", "ok"), ("app:2", "host")] {
        container(&mut spec, "web").image = image.into();
        assert_needs(cluster, &spec, grant);
    }
    assert!(Policy::new(&cluster.store, &deployer(&[])).check_tag("a-old:1").is_err());
}

#[test]
fn secret_reference_must_be_own_by_id_and_by_name() {
    let cluster = &mut Cluster::default();
    deploy_as_admin(cluster, with_secret(stack_spec("a", &["web"])));
    deploy_as_admin(cluster, with_secret(stack_spec("b", &["web"])));
    for (id_of, name, expected) in [
        ("a_key", "a_key", "ok"),
        ("b_key", "b_key", "secret=b_key"),
        ("b_key", "a_key", "denied"),
        ("a_key", "b_key", "denied"),
    ] {
        let (verdict, _) = cluster.propose(|store, context, changes| {
            let service = store.service_by_name("a_web").unwrap();
            let payload_id =
                store.newest_payload(PayloadKind::Secret, id_of).unwrap().id.to_string();
            let mut spec = (*service.spec).clone();
            spec.task.get_or_insert_default().container.get_or_insert_default().payloads =
                vec![v1::PayloadReference {
                    payload_id,
                    name: name.into(),
                    target: "key".into(),
                    ..Default::default()
                }];
            update_service(store, service, 0, spec, context, changes).unwrap();
            authorize(store, &[], changes)
        });
        assert_eq!(verdict, expected, "{id_of} {name}");
    }
}

#[test]
fn privileged_service_of_an_admin_can_be_scaled_but_not_entered() {
    let cluster = &mut Cluster::default();
    let mut spec = stack_spec("a", &["vpn", "web"]);
    container(&mut spec, "vpn").privileged = true;
    deploy_as_admin(cluster, spec.clone());
    let (scaled, _) = cluster.propose(|store, context, changes| {
        scale_service(store, store.service_by_name("a_vpn").unwrap(), 2, context, changes).unwrap();
        authorize(store, &[], changes)
    });
    assert_eq!(scaled, "ok");
    container(&mut spec, "web").image = "app:2".into();
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
    container(&mut spec, "web").pid_mode = "service:a_vpn".into();
    assert_needs(cluster, &spec, "host");
    // An automatic rollback could bring the privileges back.
    container(&mut spec, "vpn").privileged = false;
    assert_needs(cluster, &spec, "host");
}

#[test]
fn pattern_does_not_take_the_images_of_a_shorter_stack() {
    let cluster = &mut Cluster::default();
    let access =
        Access { stacks: vec!["a-*".into(), "a-x".into(), "pr-*".into()], ..deployer(&[]) };
    for stack in ["a", "a-db"] {
        deploy_as_admin(cluster, stack_spec(stack, &["web"]));
        let policy = Policy::new(&cluster.store, &access);
        for name in ["a-pr7-web", "cluster/a-pr7/web", "a-x", "pr-12", "pr-12-web"] {
            assert_eq!(policy.check_tag(name), Ok(()), "{name}");
        }
        for name in ["a-db", "cluster/a-db"] {
            assert_eq!(verdict(policy.check_tag(name)), format!("image={name}"));
        }
    }
    let reader = Policy::new(&cluster.store, &access).image_reader();
    assert_eq!(reader.other_repositories, ["a-db", "cluster/a-db"]);
    assert!(reader.stacks.contains(&"a-db".to_owned()));
}

#[test]
fn image_tags_belong_to_their_stack() {
    let cluster = &mut Cluster::default();
    let mut foreign = stack_spec("a-b", &["web", "db"]);
    container(&mut foreign, "web").image = "cluster/a-b-web:1".into();
    container(&mut foreign, "db").image = "a-shared:1".into();
    container(&mut foreign, "db").mounts = mount(MountType::Image, "a-tools:1");
    deploy_as_admin(cluster, foreign);
    let access = deployer(&["image=ghcr.io/acme/*"]);
    let policy = Policy::new(&cluster.store, &access);
    for name in ["a", "a-web:1", "cluster/a/web", "ghcr.io/acme/app:2"] {
        assert_eq!(policy.check_tag(name), Ok(()), "{name}");
    }
    for name in
        ["ab", "a-tools", "a-b-job", "docker.io/library/a-shared:2", "a.io/web", "a:5000/web"]
    {
        assert!(policy.check_tag(name).is_err(), "{name}");
    }
    assert_eq!(verdict(policy.check_image_use("cluster/a-b-web:0")), "image=cluster/a-b-web");

    let (mut spec, digest) = (stack_spec("a", &["web"]), format!("sha256:{}", "0".repeat(64)));
    container(&mut spec, "web").image = format!("postgres:16@{digest}");
    cluster.commit(|store, context, changes| {
        deploy_stack(store, spec, false, context, changes).unwrap();
        assert_eq!(authorize(store, &[], changes), "ok");
    });
    let service = cluster.store.service_by_name("a_web").unwrap();
    assert_eq!(service.image_to_prefetch(), format!("postgres@{digest}"));
}

#[test]
fn revision_records_only_builds_of_tags_that_the_deployer_may_write() {
    use crate::store::{Meta, Object, StackRevision, StackRevisionId};

    let cluster = &mut Cluster::default();
    deploy_as_admin(cluster, stack_spec("a", &["web"]));
    let stack = cluster.store.stack_by_name("a").unwrap().id;
    let digest = format!("sha256:{}", "0".repeat(64));

    for (tag, is_recorded) in [("a-web:1", true), ("b-web:1", false), ("tools:1", false)] {
        let mut snapshot = stack_spec("a", &["web"]);
        container(&mut snapshot, "web").image = format!("{tag}@{digest}");
        let builds = vec![v1::SourceBuild { digest: digest.clone(), ..Default::default() }];
        let mut object = Object::from(StackRevision {
            earlier_completions: Default::default(),
            id: StackRevisionId { stack, number: 9 },
            meta: Meta::default(),
            snapshot,
            undeclared: Vec::new(),
            source: Some(v1::StackSource { builds, ..Default::default() }),
            author: None,
            edits: v1::StackEdits::default(),
            origin: String::new(),
            kind: crate::store::RevisionKind::Deployed,
            description: String::new(),
        });

        Policy::new(&cluster.store, &deployer(&[])).annotate(&mut object);
        let Object::StackRevision(revision) = object else { unreachable!() };
        let builds = crate::stack::built_images::built_by(&revision).count();
        assert_eq!(builds > 0, is_recorded, "{tag}");
    }
}

#[test]
fn image_lookup_cannot_use_the_login_of_another_stack() {
    let cluster = &mut Cluster::default();
    for (stack, is_allowed) in [("a", true), ("b", false)] {
        let (mut spec, access) = (stack_spec(stack, &["web"]), deployer(&[]));
        deploy_as_admin(cluster, spec.clone());
        let policy = Policy::new(&cluster.store, &access);
        assert_eq!(policy.may_look_up_image(declared(&mut spec, "web")), is_allowed);
    }
}

#[test]
fn only_images_that_a_deployer_introduces_are_limited() {
    let cluster = &mut Cluster::default();
    let deploy = |cluster: &mut Cluster, image: &str, grants: Option<&[&str]>| {
        let mut spec = stack_spec("a", &["web"]);
        container(&mut spec, "web").image = image.into();
        cluster.commit(|store, context, changes| {
            deploy_stack(store, spec, false, context, changes).unwrap();
            grants.inspect(|grants| assert_eq!(authorize(store, grants, changes), "ok"));
        });
        let limits = cluster.store.service_by_name("a_web").unwrap().image_limits.iter();
        let grants = |limit: &v1::ImageLimit| limit.reader.clone().unwrap().grants;
        limits.map(|limit| format!("{} {:?}", limit.image, grants(limit))).collect::<Vec<_>>()
    };
    assert!(deploy(cluster, "old", None).is_empty());
    assert!(deploy(cluster, "admin", None).is_empty());
    assert_eq!(deploy(cluster, "new", Some(&[])), ["new []"]);
    assert_eq!(deploy(cluster, "old", Some(&[])), ["new []"]);
    assert_eq!(deploy(cluster, "new", None), ["new []"]);
    assert_eq!(deploy(cluster, "admin", Some(&[])), ["new []"]);
    assert_eq!(deploy(cluster, "new", Some(&["image=x"])), [r#"new ["x"]"#]);
}

#[test]
fn changing_the_secret_of_a_backup_needs_its_grant() {
    let cluster = &mut Cluster::default();
    let mut spec = with_secret(with_volume("a", "a_data"));
    let repository = v1::BackupRepository {
        location: "/backups".into(),
        password_secret: "a_key".into(),
        ..Default::default()
    };
    let policy = v1::BackupPolicy { repository: Some(repository), ..Default::default() };
    spec.volumes[0].backup = Some(policy);
    deploy_as_admin(cluster, spec.clone());
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
    spec.payloads[0].data = b"new".into();
    assert_needs(cluster, &spec, "backup=/backups");
    // Adding the policy again would need the grant.
    spec.volumes[0].backup = None;
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
}

#[test]
fn responses_show_values_only_to_their_owner() {
    let cluster = &mut Cluster::default();
    for (stack, env, args) in [("a", "KEY=x=y", 1), ("b", "KEY=<redacted>", 0)] {
        let mut spec = stack_spec(stack, &["web"]);
        container(&mut spec, "web").env = vec!["KEY=x=y".into()];
        container(&mut spec, "web").args = vec!["--password=x".into()];
        deploy_as_admin(cluster, spec);
        let service = &**cluster.store.service_by_name(&format!("{stack}_web")).unwrap();
        let response =
            v1::GetServiceResponse { service: Some(service.into()), ..Default::default() };
        let rules = Redaction::of_responses("/shoal.v1.Control/GetService").unwrap();
        let shown =
            Policy::new(&cluster.store, &deployer(&[])).redact(rules, &response.encode_to_vec());
        let shown = v1::GetServiceResponse::decode(&*shown.unwrap()).unwrap().service.unwrap();
        let shown = shown.spec.unwrap().task.unwrap().container.unwrap();
        assert_eq!((&*shown.env[0], shown.args.len(), &*shown.image), (env, args, "app:1"));
    }
}

#[test]
fn patterns_match_whole_names_and_malformed_grants_are_rejected() {
    for (pattern, text, expected) in [
        ("a", "ab", false),
        ("pr-*", "pr-1", true),
        ("a*a", "a", false),
        ("*-*-x", "a-b-x", true),
        ("*-*-x", "a-x", false),
    ] {
        assert_eq!(grant::matches(pattern, text), expected, "{pattern} {text}");
    }
    for text in ["", "host=x", "network", "network=", "root=1", "bind=/srv/*", "bind=srv"] {
        assert!(token::validate("ci", deployer(&[text])).is_err(), "{text}");
    }
}

#[test]
fn only_admins_close_a_stack() {
    let (verdict, _) = Cluster::default().propose(|store, context, changes| {
        deploy_stack(store, stack_spec("a", &["web"]), false, context, changes).unwrap();
        changes.stack_mut().unwrap().cutover = Some(v1::StackCutover::default());
        authorize(store, &["host"], changes)
    });
    assert_eq!(verdict, "denied");
}
