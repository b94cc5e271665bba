//! Tests placement in a cluster that mixes architectures.

use shoal_proto::v1::{
    ClusterState, ImageOrigin, ImagePlatforms, PullPolicy, ServiceMode, service_mode,
};

use super::*;
use crate::orchestrator::{LeaderState, reconcile_service};
use crate::rules::placement::image_platforms::{merged, warnings};
use crate::scheduler::relocation_refusal;
use crate::testing::{spec_of, task_spec_of};

fn platforms(names: &str) -> Vec<Platform> {
    let parse = |name| format!("linux/{name}").parse::<shoal_proto::spec::platform::Platform>();
    names.split_whitespace().map(|name| parse(name).unwrap().into()).collect()
}

fn found(names: &str) -> Vec<ImagePlatforms> {
    vec![ImagePlatforms { image: "app".to_owned(), platforms: platforms(names) }]
}

/// Returns a cluster with one node for each platform, and a service that is not yet part of it.
fn setup(nodes: &str, image: Option<&str>) -> (Cluster, Service) {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
    cluster.put(crate::store::Cluster { meta: Default::default(), state });
    for (number, platform) in (1..).zip(platforms(nodes)) {
        let mut node = node(number);
        node.spec.name = format!("n{number}");
        node.description.platform = Some(platform);
        cluster.put(node);
    }
    let mut web = service(1, "web", 2);
    task_spec_of(&mut web).container.get_or_insert_default().image = "app".to_owned();
    web.image_platforms = image.map(found).unwrap_or_default();
    (cluster, web)
}

fn place(cluster: &mut Cluster, web: &Service) -> Vec<u128> {
    cluster.put(web.clone());
    cluster.put(pending(task(1, web, 1)));
    cluster.put(pending(task(2, web, 2)));
    schedule(cluster);
    task_nodes(cluster, web)
}

#[test]
fn tasks_go_to_nodes_that_run_their_image() {
    for (image, requested, expected) in [
        ("amd64", "", [1, 1]),
        ("386", "", [1, 1]),
        ("arm64/v8", "", [2, 2]),
        ("amd64 arm64", "", [1, 2]),
        ("amd64/v3 arm64", "", [2, 2]),
        ("amd64 arm64", "arm64", [2, 2]),
        ("amd64", "amd64 arm64", [1, 1]),
        // The service overrides the image's label.
        ("amd64", "arm64", [2, 2]),
        // The lookup has failed.
        ("", "", [1, 2]),
    ] {
        let (mut cluster, mut web) = setup("amd64/v2 arm64", Some(image));
        task_spec_of(&mut web).placement.get_or_insert_default().platforms = platforms(requested);
        assert_eq!(place(&mut cluster, &web), expected, "{image:?} for {requested:?}");
    }
}

#[test]
fn pending_task_names_the_platforms_of_its_image() {
    let (mut cluster, web) = setup("amd64 arm64", Some("s390x"));
    place(&mut cluster, &web);
    let reason = "no suitable node (2 cannot run an image for linux/s390x)";
    assert_eq!(cluster.task(1).status.error, reason);
}

#[test]
fn tasks_wait_only_for_a_lookup_that_will_happen() {
    for (nodes, pull, expected) in [
        ("amd64 arm64", PullPolicy::Missing, [0, 0]),
        ("amd64 arm64", PullPolicy::Never, [1, 2]),
        ("amd64 amd64", PullPolicy::Missing, [1, 2]),
    ] {
        let (mut cluster, mut web) = setup(nodes, None);
        task_spec_of(&mut web).set_pull(pull);
        assert_eq!(place(&mut cluster, &web), expected, "{nodes}, {pull:?}");
    }
}

#[test]
fn global_service_skips_nodes_unless_none_would_remain() {
    for (image, expected) in [("arm64", &[2][..]), ("s390x", &[1, 2])] {
        let (mut cluster, mut web) = setup("amd64 arm64", Some(image));
        let mode = Some(service_mode::Mode::Global(Default::default()));
        spec_of(&mut web).mode = Some(ServiceMode { mode });
        cluster.put(web.clone());
        cluster.commit(|store, context, changes| {
            let web = store.service(web.id).unwrap();
            reconcile_service(store, web, &mut LeaderState::default(), context, changes)
        });
        let nodes = cluster.store.tasks().map(|task| task.pinned_node.unwrap().bits());
        assert_eq!(Vec::from_iter(nodes), expected, "{image}");
    }
}

#[test]
fn volume_cannot_move_to_a_node_that_cannot_run_its_service() {
    let (cluster, web) = setup("amd64 arm64", Some("amd64"));
    let target = cluster.store.nodes().last().unwrap();
    let refusal = relocation_refusal(&cluster.store, &[&Arc::new(web)], Vec::new(), target);
    assert_eq!(refusal.unwrap().1, "cannot run an image for linux/amd64");
}

#[test]
fn records_keep_what_is_known_and_in_use() {
    let (mut cluster, mut web) = setup("amd64 arm64", Some("amd64"));
    web.image_platforms.push(ImagePlatforms { image: "old".to_owned(), platforms: Vec::new() });
    assert_eq!(merged(&cluster.store, &web, &found("")), found("amd64"));
    assert_eq!(merged(&cluster.store, &web, &found("arm64")), found("arm64"));
    cluster.put(placed(task(1, &web, 1), 2, TaskState::Running));
    assert_eq!(merged(&cluster.store, &web, &found("amd64")), found("amd64 arm64"));
}

#[test]
fn warning_names_the_nodes_that_only_the_image_excludes() {
    let (mut cluster, mut web) = setup("amd64 arm64 arm64", Some("amd64"));
    task_spec_of(&mut web).set_image_origin(ImageOrigin::Local);
    cluster.put(web.clone());
    let expected = "service web cannot run on nodes n2, n3, because image app is only for \
        linux/amd64; to run there, build it with \"platforms: [linux/amd64, linux/arm64]\"";
    assert_eq!(warnings(&cluster.store, ["web"], &mut Changes::default()), [expected]);
    task_spec_of(&mut web).placement.get_or_insert_default().platforms = platforms("amd64");
    cluster.put(web);
    assert_eq!(warnings(&cluster.store, ["web"], &mut Changes::default()), [""; 0]);
}
