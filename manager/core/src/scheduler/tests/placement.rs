//! Tests for spreading, packing, affinities, replica limits, volumes, platforms and repeated
//! failures.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::StackId;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    Affinity, ContainerSpec, Mount, MountType, NodeState, Placement, PlacementStrategy, Platform,
    Resources, TaskState,
};

use super::{label, reserve, schedule, task_nodes};
use crate::store::{Service, Task};
use crate::testing::{Cluster, GIB, Lcg, node, pending, placed, service, spec_of, task};

/// Creates nodes 1 to `zones.len()` with the given zone labels.
fn zoned(zones: &[&str]) -> Cluster {
    let mut cluster = Cluster::default();
    for (index, zone) in zones.iter().enumerate() {
        let mut host = node(index as u128 + 1);
        if !zone.is_empty() {
            label(&mut host, "zone", zone);
        }
        cluster.put(host);
    }
    cluster
}

fn placement(placement: Placement) -> impl Fn(&mut Task) {
    move |task| Arc::make_mut(&mut task.spec).placement = Some(placement.clone())
}

/// Creates `count` pending tasks with IDs from 1 and schedules them.
fn schedule_tasks(cluster: &mut Cluster, web: &Service, count: u128, set: impl Fn(&mut Task)) {
    for number in 1..=count {
        let mut waiting = pending(task(number, web, number as u64));
        set(&mut waiting);
        cluster.put(waiting);
    }
    schedule(cluster);
}

fn sorted(mut places: Vec<u128>) -> Vec<u128> {
    places.sort_unstable();
    places
}

#[test]
fn balances_zones_before_nodes() {
    let mut cluster = zoned(&["eu", "eu", "eu", "us"]);
    let web = service(1, "web", 8);
    let spread = vec!["node.labels.zone".to_owned()];
    schedule_tasks(&mut cluster, &web, 8, placement(Placement { spread, ..Placement::default() }));
    assert_eq!(sorted(task_nodes(&cluster, &web)), [1, 1, 2, 3, 4, 4, 4, 4]);
}

#[test]
fn unlabeled_nodes_form_own_group() {
    let mut cluster = zoned(&["eu", "eu", "", ""]);
    let web = service(1, "web", 4);
    let spread = vec!["node.labels.zone".to_owned()];
    schedule_tasks(&mut cluster, &web, 4, placement(Placement { spread, ..Placement::default() }));
    assert_eq!(sorted(task_nodes(&cluster, &web)), [1, 2, 3, 4]);
}

#[test]
fn packed_tasks_fill_one_node_before_the_next() {
    let mut cluster = zoned(&["", "", ""]);
    let web = service(1, "web", 6);
    let strategy = PlacementStrategy::Pack.into();
    let packed = placement(Placement { strategy, ..Placement::default() });
    schedule_tasks(&mut cluster, &web, 6, |task| {
        packed(task);
        let placement = task.spec.placement.clone();
        reserve(task, 0, GIB);
        Arc::make_mut(&mut task.spec).placement = placement;
    });
    assert_eq!(sorted(task_nodes(&cluster, &web)), [1, 1, 1, 1, 2, 2]);
}

#[test]
fn respects_max_replicas_per_node() {
    let mut cluster = zoned(&["", ""]);
    let web = service(1, "web", 5);
    let bound = Placement { max_replicas_per_node: 2, ..Placement::default() };
    schedule_tasks(&mut cluster, &web, 5, placement(bound));
    assert_eq!(sorted(task_nodes(&cluster, &web)), [0, 1, 1, 2, 2]);
    let waiting = cluster.store.pending_tasks().next().unwrap();
    assert_eq!(waiting.status.error, "no suitable node (2 have their 2 replicas already)");
}

#[test]
fn keeps_new_features_off_old_agents() {
    let mut cluster = Cluster::default();
    let newest = shoal_proto::PROTOCOL_VERSION;
    for (number, protocol) in [(1, newest - 1), (2, newest)] {
        let mut host = node(number);
        host.description.protocol = protocol;
        cluster.put(host);
    }

    let web = service(1, "web", 2);
    schedule_tasks(&mut cluster, &web, 2, |task| {
        let container = Arc::make_mut(&mut task.spec).container.get_or_insert_default();
        container.labels.insert(crate::rules::version::TEST_LABEL.to_owned(), String::new());
    });
    assert_eq!(sorted(task_nodes(&cluster, &web)), [2, 2]);
}

fn affinity(service: &str, topology: &str, anti: bool, preferred: bool) -> Placement {
    let (service, topology) = (service.to_owned(), topology.to_owned());
    let affinities = vec![Affinity { service, topology, anti, preferred }];
    Placement { affinities, ..Placement::default() }
}

/// Creates a cluster with a task of service db on node 2.
fn with_db(zones: &[&str]) -> Cluster {
    let mut cluster = zoned(zones);
    let db = service(2, "db", 1);
    cluster.put(placed(task(100, &db, 1), 2, TaskState::Running));
    cluster.put(db);
    cluster
}

#[test]
fn applies_affinity_and_anti_affinity() {
    let zones = ["eu", "eu", "us", "us"];
    for (name, topology, anti, preferred, expected) in [
        ("db", "", false, false, vec![2, 2, 2]),
        ("db", "", true, false, vec![1, 3, 4]),
        ("db", "node.labels.zone", false, false, vec![1, 1, 2]),
        ("db", "node.labels.zone", true, false, vec![3, 3, 4]),
        ("db", "", true, true, vec![1, 3, 4]),
        ("none", "", false, true, vec![1, 3, 4]),
        ("none", "", true, false, vec![1, 3, 4]),
        ("none", "", false, false, vec![0, 0, 0]),
    ] {
        let mut cluster = with_db(&zones);
        let web = service(1, "web", 3);
        cluster.put(web.clone());
        schedule_tasks(&mut cluster, &web, 3, placement(affinity(name, topology, anti, preferred)));
        let found = sorted(task_nodes(&cluster, &web));
        assert_eq!(found, expected, "{name} by {topology:?}, anti {anti}, preferred {preferred}");
    }
}

#[test]
fn tasks_of_one_service_stay_together_or_apart() {
    let zones = ["eu", "eu", "us"];
    for (topology, anti, expected) in [
        ("node.labels.zone", false, vec![1, 1, 2]),
        ("node.labels.zone", true, vec![0, 1, 3]),
        ("", true, vec![1, 2, 3]),
    ] {
        let mut cluster = zoned(&zones);
        let web = service(1, "web", 3);
        cluster.put(web.clone());
        schedule_tasks(&mut cluster, &web, 3, placement(affinity("web", topology, anti, false)));
        assert_eq!(sorted(task_nodes(&cluster, &web)), expected, "{topology:?}, anti {anti}");
    }
}

#[test]
fn replacement_ignores_anti_affinity_to_predecessor() {
    for topology in ["", "node.labels.zone"] {
        let mut cluster = zoned(&["eu", "us"]);
        let web = service(1, "web", 2);
        cluster.put(web.clone());
        let apart = placement(affinity("web", topology, true, false));
        for number in 1..=2 {
            let mut old = task(number + 10, &web, number as u64);
            apart(&mut old);
            cluster.put(placed(old, number, TaskState::Running));
        }
        let mut next = pending(task(1, &web, 1));
        apart(&mut next);
        next.desired = TaskState::Ready;
        cluster.put(next);
        schedule(&mut cluster);
        assert_eq!(cluster.task(1).node, Some(node(1).id), "{topology:?}");
    }
}

#[test]
fn reports_unmet_affinity() {
    let mut cluster = with_db(&["eu", "us"]);
    let web = service(1, "web", 1);
    schedule_tasks(
        &mut cluster,
        &web,
        1,
        placement(affinity("cache", "node.labels.zone", false, false)),
    );
    let reason = "no suitable node (2 have no task of cache in its node.labels.zone)";
    assert_eq!(cluster.task(1).status.error, reason);
}

fn mount(task: &mut Task, name: &str, disposable: bool) {
    let mount = Mount {
        r#type: MountType::Volume.into(),
        source: name.to_owned(),
        target: "/data".to_owned(),
        disposable,
        ..Mount::default()
    };
    Arc::make_mut(&mut task.spec).container = Some(ContainerSpec {
        image: "app:1".to_owned(),
        mounts: vec![mount],
        ..ContainerSpec::default()
    });
}

#[test]
fn task_follows_its_volume() {
    for (state, disposable, expected, reason) in [
        (NodeState::Ready, false, 3, ""),
        (NodeState::Ready, true, 1, ""),
        (NodeState::Down, false, 0, "no suitable node (1 is down); volume data is on node-3"),
        (NodeState::Down, true, 1, ""),
    ] {
        let mut cluster = zoned(&["", ""]);
        let mut host = node(3);
        host.description.volumes = [("data".to_owned(), Default::default())].into();
        host.status.set_state(state);
        cluster.put(host);
        let web = service(1, "web", 1);
        schedule_tasks(&mut cluster, &web, 1, |task| mount(task, "data", disposable));
        assert_eq!(task_nodes(&cluster, &web), [expected], "{state}, disposable {disposable}");
        assert_eq!(cluster.task(1).status.error, reason);
    }
}

#[test]
fn tasks_follow_templated_volumes() {
    let mut cluster = zoned(&["", "", ""]);
    for (number, slot) in [(1, 3), (2, 1), (3, 2)] {
        let mut host = node(number);
        host.description.volumes = [(format!("data-{slot}"), Default::default())].into();
        cluster.put(host);
    }
    let web = service(1, "web", 4);
    schedule_tasks(&mut cluster, &web, 4, |task| mount(task, "data-{{.Task.Slot}}", false));
    assert_eq!(task_nodes(&cluster, &web)[..3], [2, 3, 1]);
    assert_ne!(task_nodes(&cluster, &web)[3], 0, "the fourth volume does not exist yet");
}

#[test]
fn replicas_share_a_new_volume() {
    let mut cluster = zoned(&["", ""]);
    let web = service(1, "web", 2);
    schedule_tasks(&mut cluster, &web, 2, |task| mount(task, "data", false));
    assert_eq!(task_nodes(&cluster, &web), [1, 1]);
}

#[test]
fn filters_nodes_by_platform() {
    let of = |text: &str| -> Platform {
        text.parse::<shoal_proto::spec::platform::Platform>().unwrap().into()
    };
    for (platform, expected) in [("linux/arm64", [2, 3]), ("linux/arm/v6", [4, 5])] {
        let mut cluster = Cluster::default();
        for (number, platform) in (1..).zip([
            "linux/x86_64",
            "linux/arm64",
            "linux/arm64",
            "linux/arm/v6",
            "linux/arm/v7",
        ]) {
            let mut host = node(number);
            host.description.platform = Some(of(platform));
            cluster.put(host);
        }
        let mut web = service(1, "web", 2);
        // The lookup of the image's platforms has failed, so they limit nothing.
        let image = web.spec.task().container().image.clone();
        web.image_platforms.push(shoal_proto::v1::ImagePlatforms { image, ..Default::default() });
        cluster.put(web.clone());
        let placed = Placement { platforms: vec![of(platform)], ..Placement::default() };
        schedule_tasks(&mut cluster, &web, 2, placement(placed));
        assert_eq!(task_nodes(&cluster, &web), expected, "{platform}");
    }
}

#[test]
fn node_with_repeated_failures_is_temporarily_avoided() {
    let mut cluster = zoned(&["", ""]);
    let web = service(1, "web", 1);
    for number in 11..=13 {
        let mut failed = placed(task(number, &web, 1), 1, TaskState::Failed);
        failed.status.since = Some(timestamp(cluster.now));
        cluster.put(failed);
    }
    // Node 2 is busier but still preferred.
    let other = service(2, "other", 1);
    cluster.put(placed(task(20, &other, 1), 2, TaskState::Running));
    schedule_tasks(&mut cluster, &web, 1, |_| ());
    assert_eq!(cluster.task(1).node, Some(node(2).id));
    cluster.now += Duration::from_secs(300);
    cluster.put(pending(task(2, &web, 2)));
    schedule(&mut cluster);
    assert_eq!(cluster.task(2).node, Some(node(1).id));
}

/// Incrementally updated loads always equal loads rebuilt from the store.
#[test]
fn incremental_loads_match_rebuilt_loads() {
    for seed in 0..40 {
        let mut random = Lcg(seed);
        let mut cluster = zoned(&["eu", "us", "us"]);
        let mut scheduler = super::Scheduler::new(&cluster.store);
        for number in 1..=60_u128 {
            let web = service(u128::from(random.below(3)) + 1, "web", 1);
            let mut new = pending(task(number, &web, number as u64 % 5));
            new.status.since = Some(timestamp(cluster.now));
            reserve(&mut new, 100_000_000, GIB / 64);
            mount(&mut new, ["a", "b"][random.below(2) as usize], random.below(2) == 0);
            let mut events = cluster.put(new);
            scheduler.observe(cluster.store.version(), &events);
            let ((), changes) = cluster.propose(|store, context, changes| {
                scheduler.run(store, context, changes);
            });
            events = cluster.apply(changes);
            scheduler.observe(cluster.store.version(), &events);
            let tasks: Vec<_> = cluster.store.tasks().map(|task| task.id).collect();
            let any = tasks[random.below(tasks.len() as u64) as usize];
            let state = [TaskState::Running, TaskState::Failed, TaskState::Complete]
                [random.below(3) as usize];
            events = cluster.report(any, state);
            scheduler.observe(cluster.store.version(), &events);
            if random.below(5) == 0 {
                events = cluster.delete(crate::store::Key::Task(any));
                scheduler.observe(cluster.store.version(), &events);
            }
            if random.below(10) == 0 {
                let mut host = node(4);
                events = match random.below(2) {
                    0 => cluster.put(host),
                    _ if cluster.store.node(host.id).is_none() => Vec::new(),
                    _ => {
                        host.status.set_state(NodeState::Down);
                        cluster.put(host)
                    }
                };
                scheduler.observe(cluster.store.version(), &events);
            }
            let rebuilt = super::Scheduler::new(&cluster.store);
            assert_eq!(
                scheduler.loads.sorted(),
                rebuilt.loads.sorted(),
                "seed {seed}, task {number}"
            );
        }
    }
}

/// Creates a service in stack 1 with network mode `shares`.
fn stack_service(number: u128, name: &str, shares: &str) -> Service {
    let mut service = service(number, name, 1);
    service.stack = Some(StackId::from_bits(1));
    let task = spec_of(&mut service).task.get_or_insert_default();
    shares.clone_into(&mut task.container.get_or_insert_default().network_mode);
    service
}

/// Otherwise the co-located services would be unschedulable.
#[test]
fn prefers_node_eligible_for_colocated_services() {
    let mut cluster = zoned(&["eu", "us", "eu", "eu"]);
    let mut third = node(3);
    label(&mut third, "zone", "eu");
    third.description.volumes.insert("data".to_owned(), Default::default());
    cluster.put(third);
    let vpn = stack_service(1, "app_vpn", "");
    let mut near = stack_service(2, "app_near", "service:app_vpn");
    let constraints = vec!["node.labels.zone==eu".to_owned()];
    let task = spec_of(&mut near).task.get_or_insert_default();
    task.placement = Some(Placement { constraints, ..Placement::default() });
    let mut further = stack_service(3, "app_further", "service:app_near");
    let mount = Mount { source: "data".to_owned(), target: "/x".to_owned(), ..Mount::default() };
    let task = spec_of(&mut further).task.get_or_insert_default();
    task.container.get_or_insert_default().mounts.push(mount);
    for service in [&vpn, &near, &further] {
        cluster.put(service.clone());
    }
    schedule_tasks(&mut cluster, &vpn, 1, |_| {});
    assert_eq!(task_nodes(&cluster, &vpn), [3]);
}

#[test]
fn prefers_node_with_capacity_for_colocated_services() {
    let mut cluster = zoned(&["", ""]);
    let mut small = node(1);
    small.description.resources.get_or_insert_default().memory_bytes = 2 * GIB;
    cluster.put(small);
    let vpn = stack_service(1, "app_vpn", "");
    let mut near = stack_service(2, "app_near", "service:app_vpn");
    let reserved = Resources { memory_bytes: 3 * GIB, ..Resources::default() };
    spec_of(&mut near).task.get_or_insert_default().reservations = Some(reserved);
    cluster.put(vpn.clone());
    cluster.put(near);
    schedule_tasks(&mut cluster, &vpn, 1, |_| {});
    assert_eq!(task_nodes(&cluster, &vpn), [2]);
}
