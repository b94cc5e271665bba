//! Tests of a deployer's quota and ulimits.

use shoal_proto::PROTOCOL_VERSION;

use super::ownership::cluster_at;
use super::*;
use crate::deploy::{remove_service, remove_stack};
use crate::rules::revision::set_replicas;
use crate::stack::history::{self, Cause};
use crate::testing::port;

fn sized(kibibytes: usize, replicas: u64) -> StackSpec {
    let mut spec = stack_spec("a", &["web"]);
    container(&mut spec, "web").env = vec![format!("A={}", "x".repeat(kibibytes << 10))];
    set_replicas(declared(&mut spec, "web"), replicas);
    spec
}

/// Deploys `spec` with a stack revision if the grants allow it, and returns the verdict.
fn deploy(cluster: &mut Cluster, spec: StackSpec, grants: &[&str]) -> String {
    let (verdict, changes) = cluster.propose(|store, context, changes| {
        deploy_stack(store, spec, true, context, changes).unwrap();
        let cause = Cause {
            origin: "",
            kind: crate::store::RevisionKind::Deployed,
            author: None,
            source: None,
            after_failure: false,
        };
        history::record(store, "a", cause, context, changes).unwrap();
        authorize(store, grants, changes)
    });
    if verdict == "ok" {
        cluster.apply(changes);
    }
    verdict
}

#[test]
fn quota_counts_each_task_with_its_spec() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    assert_needs(cluster, &sized(0, 5001), "quota-tasks=10000");
    assert_needs(cluster, &sized(100, 600), "quota-size=100MiB");
}

#[test]
fn maintenance_page_counts_once_per_routed_service() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let mut spec = stack_spec("a", &["web", "api"]);
    for name in ["web", "api"] {
        let (host, path) = (format!("{name}.org"), "/".to_owned());
        declared(&mut spec, name).routes =
            vec![v1::HttpRoute { host, path, port: 80, ..Default::default() }];
    }
    deploy_as_admin(cluster, spec);
    let page = Some(v1::MaintenancePage { html: "x".repeat(60_000), ..Default::default() });
    let request = v1::SetMaintenanceRequest { stack: "a".to_owned(), host: String::new(), page };
    let (verdict, _) = cluster.propose(|store, context, changes| {
        crate::ingress::maintenance::set(store, &request, context, changes).unwrap();
        authorize(store, &["quota-size=100k"], changes)
    });
    assert_eq!(verdict, "quota-size=1MiB");
}

#[test]
fn history_and_reservations_count() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let verdicts =
        [100, 101, 102, 103].map(|size| deploy(cluster, sized(size, 0), &["quota-size=900k"]));
    assert_eq!(verdicts, ["ok", "ok", "ok", "quota-size=2MiB"]);

    let verdicts = [1, 2, 3].map(|number| {
        let mut spec = sized(0, 0);
        declared(&mut spec, "web").ports = vec![port(number)];
        deploy(cluster, spec, &["quota-objects=5", "port=1-3"])
    });
    assert_eq!(verdicts, ["ok", "ok", "quota-objects=10"]);
}

#[test]
fn shrinking_and_deleting_work_above_the_quota() {
    let (cluster, tight) = (&mut cluster_at(PROTOCOL_VERSION), &["quota-size=1k", "quota-tasks=1"]);
    assert_eq!(deploy(cluster, sized(100, 3), &[]), "ok");
    assert_ne!(deploy(cluster, sized(101, 3), tight), "ok");
    assert_eq!(deploy(cluster, sized(99, 3), tight), "ok");
    for action in ["scale", "service", "stack"] {
        cluster.commit(|store, context, changes| {
            let service = store.service_by_name("a_web").unwrap();
            match action {
                "scale" => scale_service(store, service, 2, context, changes).unwrap(),
                "service" => remove_service(service, context, changes),
                _ => remove_stack(store.stack_by_name("a").unwrap(), context, changes),
            }
            assert_eq!(authorize(store, tight, changes), "ok", "{action}");
        });
    }
}

#[test]
fn manifests_in_the_cluster_registry_count() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let (kind, name) = (PayloadKind::Manifest.into(), "a-web@sha256:0".to_owned());
    cluster.commit(|store, context, changes| {
        let spec = v1::PayloadSpec { kind, name, ..Default::default() };
        crate::secrets_configs::create(store, spec, &[0; 2000], context, changes).unwrap();
    });
    let push = v1::PushImageRequest { reference: "cluster/a-web:2".into(), ..Default::default() };
    for (grant, is_allowed) in [("quota-size=1k", false), ("quota-size=3k", true)] {
        let access = deployer(&[grant]);
        let policy = Policy::new(&cluster.store, &access);
        let checked = policy.authorize_request("PushImage", false, &mut push.encode_to_vec());
        assert_eq!(checked.is_ok(), is_allowed, "{grant}");
    }
}

#[test]
fn ulimits_above_the_defaults_need_a_grant() {
    for (texts, grant) in [
        ("nofile=1048576 nproc=-1 core=-1 stack=-1 memlock=65536 rtprio=0 nice=20", "ok"),
        ("rtprio=1 rtprio=0:99 nice=40 memlock=-1 msgqueue=-1 sigpending=-1 NICE=40", "host"),
    ] {
        for text in texts.split(' ') {
            let ulimits = vec![shoal_proto::spec::ulimit::parse(text).unwrap()];
            let (cluster, mut spec) = (&mut Cluster::default(), stack_spec("a", &["web"]));
            container(&mut spec, "web").ulimits.clone_from(&ulimits);
            assert_needs(cluster, &spec, grant);
            let narrow = try_deploy(cluster, &spec, &["capability=IPC_LOCK"]);
            assert_eq!(narrow, if text.starts_with("memlock") { "ok" } else { grant });
            let mut build = v1::BuildSpec { ulimits, ..Default::default() };
            let built = Policy::new(&cluster.store, &deployer(&[])).confine_build(&mut build);
            assert_eq!(verdict(built), grant, "{text}");
        }
    }
}

#[test]
fn ca_file_counts_once_per_route() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    let mut spec = with_secret(stack_spec("a", &["web"]));
    let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    spec.payloads[0].data = pem.repeat(500).into_bytes();
    let ca = Some(v1::PayloadReference { payload_id: "key".into(), ..Default::default() });
    for (path, verdict) in [("/a", "ok"), ("/b", "quota-size=1MiB")] {
        declared(&mut spec, "web").routes.push(v1::HttpRoute {
            host: "a.org".into(),
            path: path.into(),
            port: 443,
            backend_tls: Some(v1::BackendTls { ca: ca.clone(), ..Default::default() }),
            ..Default::default()
        });
        assert_eq!(try_deploy(cluster, &spec, &["domain=*", "quota-size=80k"]), verdict);
    }
}

#[test]
fn mirrors_need_a_quota_that_counts_the_volume_of_each_slot() {
    let (cluster, mut spec) = (&mut cluster_at(PROTOCOL_VERSION), with_volume("a", "a_data"));
    spec.volumes[0].mirror_bytes = 1 << 30;
    set_replicas(declared(&mut spec, "web"), 1);
    assert_needs(cluster, &spec, "quota-mirror=1024MiB");
    deploy_as_admin(cluster, spec.clone());
    container(&mut spec, "web").mounts[0].set_replicas(v1::VolumeReplicas::Separate);
    assert_eq!(try_deploy(cluster, &spec, &[]), "ok");
    set_replicas(declared(&mut spec, "web"), 3);
    assert_needs(cluster, &spec, "quota-mirror=3072MiB");
}
