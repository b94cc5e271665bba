//! Tests for the store changes and validation errors of deployments.

use shoal_proto::v1::{
    AddressPair, Affinity, ContainerLimits, ContainerSpec, GenericReservation, Mount, MountType,
    NetworkSpec, PayloadKind, PayloadReference, PayloadSpec, Placement, PortProtocol, PortSpec,
    ReplicatedJobMode, Resources, RestartCondition, RestartPolicy, Schedule, ServiceMode,
    StackNetwork, StackPayload, StackService, StackSpec, TaskSpec, TaskState, UpdateConfig,
    UpdateFailureAction, UpdateOrder, service_mode,
};

use super::{
    DeployError, DeploySummary, create_service, deploy_stack, remove_service, remove_stack,
    roll_back_service, scale_service, update_service,
};
use crate::allocator::Allocator;
use crate::clock_random::Context;
use crate::store::{
    self, Attachment, Change, Changes, Conflict, Network, Object, Service, Stack, Store,
};
use crate::testing::{
    Cluster, declared, host_port, ip, network, placed, port, service, service_spec, spec_of, stack,
    stack_spec, task,
};

fn propose(
    cluster: &mut Cluster,
    spec: &StackSpec,
) -> (Result<DeploySummary, DeployError>, Vec<Change>) {
    cluster.propose(|store, context, changes| {
        deploy_stack(store, spec.clone(), true, context, changes)
    })
}

/// Deploys the stack and commits the changes on success.
fn deploy(cluster: &mut Cluster, spec: &StackSpec) -> Result<DeploySummary, DeployError> {
    let (deployed, changes) = propose(cluster, spec);
    if deployed.is_ok() {
        cluster.apply(changes);
    }
    deployed
}

fn service_of<'a>(cluster: &'a Cluster, name: &str) -> &'a Service {
    cluster.store.service_by_name(name).expect("the service exists")
}

fn stack_of<'a>(cluster: &'a Cluster, name: &str) -> &'a Stack {
    cluster.store.stack_by_name(name).expect("the stack exists")
}

fn allocate(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    let mut allocator = Allocator::default();
    allocator.enqueue_all(store);
    allocator.run(store, context, changes);
}

#[test]
fn deploy_creates_all_objects_atomically() {
    let mut cluster = Cluster::default();
    let (deployed, changes) = propose(&mut cluster, &stack_spec("app", &["web", "db"]));
    let deployed = deployed.unwrap();
    assert_eq!((cluster.store.version(), changes.len()), (0, 6), "nothing before the commit");
    cluster.apply(changes);
    assert_eq!(deployed.created, ["app_web", "app_db"]);
    assert_eq!((deployed.updated.len(), deployed.removed.len()), (0, 0));

    let stack = stack_of(&cluster, "app");
    assert_eq!((deployed.stack, stack.revision), (Some(stack.id), 1));
    let net = cluster.store.network_by_name("app_net").expect("the network exists");
    assert_eq!(net.stack, Some(stack.id));
    for (name, short_name) in [("app_web", "web"), ("app_db", "db")] {
        let service = service_of(&cluster, name);
        assert_eq!((service.stack, &*service.short_name), (Some(stack.id), short_name));
        assert_eq!(service.spec_version, 1);
        assert_eq!(service.task_spec().networks[0].network_id, net.id.to_string());
    }
}

#[test]
fn unchanged_deploy_only_increments_revision() {
    let mut cluster = Cluster::default();
    let spec = stack_spec("app", &["web", "db"]);
    deploy(&mut cluster, &spec).unwrap();
    let stack = stack_of(&cluster, "app").id;
    let (deployed, changes) = propose(&mut cluster, &spec);
    assert_eq!(deployed, Ok(DeploySummary { stack: Some(stack), ..DeploySummary::default() }));
    assert_eq!(changes.len(), 1, "{changes:?}");
    cluster.apply(changes);
    assert_eq!(stack_of(&cluster, "app").revision, 2);
}

type Edit = fn(&mut StackSpec);

#[test]
fn only_task_changes_increment_spec_version() {
    let edits: [(&str, u64, Edit); 6] = [
        ("image", 2, |spec| {
            let task = declared(spec, "web").task.as_mut().unwrap();
            task.container.as_mut().unwrap().image = "app:2".to_owned();
        }),
        ("environment", 2, |spec| {
            let task = declared(spec, "web").task.as_mut().unwrap();
            task.container.as_mut().unwrap().env.push("A=b".to_owned());
        }),
        ("replicas", 1, |spec| declared(spec, "web").mode = service_spec("", 5).mode),
        ("port", 1, |spec| declared(spec, "web").ports.push(port(8080))),
        ("host port", 2, |spec| declared(spec, "web").ports.push(host_port(8080))),
        ("dynamic host port", 2, |spec| declared(spec, "web").ports.push(host_port(0))),
    ];
    for (what, spec_version, edit) in edits {
        let mut cluster = Cluster::default();
        let mut spec = stack_spec("app", &["web", "db"]);
        deploy(&mut cluster, &spec).unwrap();
        let before = service_of(&cluster, "app_web").clone();
        edit(&mut spec);
        let deployed = deploy(&mut cluster, &spec).unwrap();
        assert_eq!(deployed.updated, ["app_web"], "{what}");
        assert_eq!((deployed.created.len(), deployed.removed.len()), (0, 0), "{what}");
        let web = service_of(&cluster, "app_web");
        assert_eq!((web.id, web.spec_version), (before.id, spec_version), "{what}");
        assert_ne!(web.spec, before.spec, "{what}");
    }
}

#[test]
fn deploy_preserves_force_update_counter() {
    let mut cluster = Cluster::default();
    let spec = stack_spec("app", &["web"]);
    deploy(&mut cluster, &spec).unwrap();
    for version in 2..4 {
        let web = service_of(&cluster, "app_web").clone();
        let mut forced = (*web.spec).clone();
        forced.task.as_mut().unwrap().force_update += 1;
        cluster
            .commit(|store, context, changes| {
                update_service(store, &web, 0, forced, context, changes)
            })
            .unwrap();
        let updated = service_of(&cluster, "app_web").clone();
        assert_eq!(updated.spec_version, version);
        let deployed = deploy(&mut cluster, &spec).unwrap();
        assert!(deployed.updated.is_empty(), "{deployed:?}");
        assert_eq!(*service_of(&cluster, "app_web"), updated);
    }
}

#[test]
fn deploy_keeps_services_from_other_sources() {
    let mut cluster = Cluster::default();
    let mut deploy = |source: &str, services: &[&str], prune| {
        let spec = StackSpec { source: source.to_owned(), ..stack_spec("app", services) };
        let deployed = cluster.commit(|store, context, changes| {
            deploy_stack(store, spec.clone(), prune, context, changes)
        });
        let deployed = deployed.unwrap();
        (deployed.removed, deployed.orphaned)
    };
    let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    deploy("a:/one/app.yml", &["web", "db"], false);
    // Redeploy the same file with one service removed.
    let dropped = deploy("a:/one/app.yml", &["web"], false);
    assert_eq!(dropped, (names(&["app_db"]), names(&[])));
    // A file from another directory never removes services that it did not declare, even when
    // deployed twice.
    for _ in 0..2 {
        let other = deploy("a:/two/app.yml", &["api"], false);
        assert_eq!(other, (names(&[]), names(&["app_web"])));
    }
    // A spec read from a pipe has no known source.
    for _ in 0..2 {
        assert_eq!(deploy("", &["web"], false), (names(&[]), names(&["app_api"])));
    }
    assert_eq!(deploy("", &["web"], true), (names(&["app_api"]), names(&[])));
}

#[test]
fn service_with_inactive_profile_is_unchanged() {
    let mut cluster = Cluster::default();
    deploy(&mut cluster, &stack_spec("app", &["web", "debug"])).unwrap();
    let inactive = vec!["app_debug".to_owned()];
    let without = StackSpec { inactive, ..stack_spec("app", &["web"]) };
    let deployed = deploy(&mut cluster, &without).unwrap();
    assert_eq!((deployed.removed.len(), deployed.orphaned.len()), (0, 0), "{deployed:?}");
    // The service is removed once the file no longer declares it.
    let dropped = deploy(&mut cluster, &stack_spec("app", &["web"])).unwrap();
    assert_eq!(dropped.removed, ["app_debug"]);
}

#[test]
fn undeclared_service_is_removed_and_can_be_restored() {
    let mut cluster = Cluster::default();
    let both = stack_spec("app", &["web", "db"]);
    deploy(&mut cluster, &both).unwrap();
    let summary = deploy(&mut cluster, &stack_spec("app", &["web"])).unwrap();
    assert_eq!(summary.removed, ["app_db"]);
    assert!(service_of(&cluster, "app_db").removing && !service_of(&cluster, "app_web").removing);

    let again = deploy(&mut cluster, &stack_spec("app", &["web"])).unwrap();
    assert_eq!(again.removed.len(), 0, "the service is already being removed");
    let back = deploy(&mut cluster, &both).unwrap();
    assert_eq!(back.updated, ["app_db"]);
    assert!(!service_of(&cluster, "app_db").removing);
}

type ConflictSetup = fn(&mut Cluster, &mut StackSpec);

#[test]
fn rejects_conflicts_with_existing_objects() {
    let cases: [(&str, ConflictSetup); 6] = [
        ("the service name app_web is already in use outside stack app", |cluster, _| {
            cluster.put(service(1, "app_web", 1));
        }),
        ("the network name app_net is already in use outside stack app", |cluster, _| {
            cluster.put(network(1, "app_net", ""));
        }),
        (
            "network app_net is declared external and does not exist; create it with \"ctl \
             network create app_net\"",
            |_, spec| {
                spec.networks[0].external = true;
            },
        ),
        (
            "service app_web: port 8080/tcp is already published by service other; publish \
             another port or remove that service",
            |cluster, spec| {
                let mut other = service(1, "other", 1);
                spec_of(&mut other).ports = vec![port(8080)];
                cluster.put(other);
                declared(spec, "web").ports = vec![port(8080)];
            },
        ),
        ("stack app is being removed; deploy it again when it is gone", |cluster, _| {
            cluster.put(Stack { removing: true, ..stack(1, "app") });
        }),
        ("stack \"app\": no services are defined", |_, spec| spec.services.clear()),
    ];
    for (message, setup) in cases {
        let mut cluster = Cluster::default();
        let mut spec = stack_spec("app", &["web"]);
        setup(&mut cluster, &mut spec);
        let error = deploy(&mut cluster, &spec).expect_err(message);
        assert_eq!(error.to_string(), message);
    }
}

fn reserve(spec: &mut StackSpec, kind: &str, count: u64) {
    let reservation = GenericReservation { kind: kind.to_owned(), count };
    declared(spec, "web").task.as_mut().unwrap().generic_reservations.push(reservation);
}

#[test]
fn rejects_invalid_specs() {
    let cases: [(&str, Edit); 19] = [
        ("stack \"-app\": invalid name: expected up to 128", |spec| spec.name = "-app".to_owned()),
        ("service \"app web\": invalid name: expected up to 128", |spec| {
            declared(spec, "web").name = "app web".to_owned();
        }),
        ("network \"\": invalid name: expected up to 128", |spec| spec.networks[0].spec = None),
        ("network \"net\" is not declared", |spec| spec.networks.clear()),
        ("service app_web: defined twice in the stack", |spec| {
            let twice: StackService = spec.services[0].clone();
            spec.services.push(twice);
        }),
        ("no image is specified", |spec| declared(spec, "web").task = None),
        ("100001 replicas exceed the limit of 100000", |spec| {
            declared(spec, "web").mode = service_spec("", 100_001).mode;
        }),
        ("constraint \"zone=eu\" has no operator", |spec| {
            let placement =
                Placement { constraints: vec!["zone=eu".to_owned()], ..Placement::default() };
            declared(spec, "web").task.as_mut().unwrap().placement = Some(placement);
        }),
        ("a reservation of a generic resource has no kind", |spec| reserve(spec, "", 1)),
        ("cannot reserve 0 of generic resource gpu", |spec| reserve(spec, "gpu", 0)),
        ("generic resource gpu is reserved twice", |spec| {
            reserve(spec, "gpu", 1);
            reserve(spec, "gpu", 2);
        }),
        ("volume \"../etc\": invalid name: expected up to", |spec| {
            let mut mount = Mount { source: "../etc".to_owned(), ..Mount::default() };
            mount.set_type(MountType::Volume);
            let task = declared(spec, "web").task.as_mut().unwrap();
            task.container.as_mut().unwrap().mounts = vec![mount];
        }),
        ("port 70000:80 is not between 1 and 65535", |spec| {
            declared(spec, "web").ports = vec![port(70_000)];
        }),
        ("port 8080/tcp is published twice", |spec| {
            declared(spec, "web").ports = vec![port(8080), port(8080)];
        }),
        ("port 80/udp: proxy_protocol is only supported for tcp", |spec| {
            let protocol = PortProtocol::Udp.into();
            let begun = PortSpec { protocol, proxy_protocol: true, ..port(8080) };
            declared(spec, "web").ports = vec![begun];
        }),
        ("subnet \"10.0.0.0/31\" is not an IPv4 range of /30 or wider", |spec| {
            let subnet = "10.0.0.0/31".to_owned();
            let name = "app_net".to_owned();
            spec.networks[0].spec = Some(NetworkSpec { name, subnet, ..NetworkSpec::default() });
        }),
        ("subnet \"fd00::/64\" is not an IPv4 range", |spec| {
            let subnet = "fd00::/64".to_owned();
            let name = "app_net".to_owned();
            spec.networks[0].spec = Some(NetworkSpec { name, subnet, ..NetworkSpec::default() });
        }),
        ("subnet6: fd00::/64 has no effect without enable_ipv6", |spec| {
            let subnet6 = "fd00::/64".to_owned();
            let name = "app_net".to_owned();
            spec.networks[0].spec = Some(NetworkSpec { name, subnet6, ..NetworkSpec::default() });
        }),
        ("subnet6: subnet ff02::/64 includes multicast addresses", |spec| {
            let subnet6 = "ff02::/64".to_owned();
            let spec = spec.networks[0].spec.get_or_insert_default();
            (spec.enable_ipv6, spec.subnet6) = (true, subnet6);
        }),
    ];
    for (rule, edit) in cases {
        let mut spec = stack_spec("app", &["web"]);
        edit(&mut spec);
        let error = deploy(&mut Cluster::default(), &spec).expect_err(rule);
        assert!(error.to_string().contains(rule), "{rule:?} is not in {:?}", error.to_string());
    }
}

fn edit_task(spec: &mut StackSpec, edit: impl FnOnce(&mut TaskSpec)) {
    edit(declared(spec, "web").task.get_or_insert_default());
}

fn edit_container(spec: &mut StackSpec, edit: impl FnOnce(&mut ContainerSpec)) {
    edit_task(spec, |task| edit(task.container.get_or_insert_default()));
}

fn constrain(spec: &mut StackSpec, constraints: &[&str]) {
    let constraints = constraints.iter().map(|text| (*text).to_owned()).collect();
    edit_task(spec, |task| {
        task.placement = Some(Placement { constraints, ..Placement::default() });
    });
}

fn set_update_config(spec: &mut StackSpec, config: UpdateConfig) {
    declared(spec, "web").update = Some(config);
}

fn run_at(spec: &mut StackSpec, cron: &str, time_zone: &str) {
    let web = declared(spec, "web");
    web.update = None;
    let job = ReplicatedJobMode { max_concurrent: 0, total_completions: 1 };
    web.mode = Some(ServiceMode { mode: Some(service_mode::Mode::ReplicatedJob(job)) });
    let (cron, time_zone) = (cron.to_owned(), time_zone.to_owned());
    web.schedule = Some(Schedule { cron, time_zone, ..Schedule::default() });
}

#[test]
fn rejects_unsatisfiable_settings_and_names_field() {
    let cases: [(&str, Edit); 29] = [
        ("network \"app_net\": mtu: 100 must be between 576 and 65535", |spec| {
            spec.networks[0].spec.get_or_insert_default().mtu = 100;
        }),
        ("network \"app_net\": ip_range: \"x\" is not an IPv4 range", |spec| {
            spec.networks[0].spec.get_or_insert_default().ip_range = "x".to_owned();
        }),
        ("dns: \"dns.example\" is not an IP address", |spec| {
            edit_container(spec, |container| container.dns = vec!["dns.example".to_owned()]);
        }),
        ("dns_search: \"a b\" must be a single word", |spec| {
            edit_container(spec, |container| container.dns_search = vec!["a b".to_owned()]);
        }),
        ("pid mode \"container:web\" is not supported for services", |spec| {
            edit_container(spec, |container| container.pid_mode = "container:web".to_owned());
        }),
        ("no node can satisfy both node.role==manager and node.role==worker", |spec| {
            constrain(spec, &["node.role==manager", "node.role==worker"]);
        }),
        ("no node can satisfy both node.role==manager and node.role != manager", |spec| {
            constrain(spec, &["node.role==manager", "node.role != manager"]);
        }),
        ("spread over \"zone\": unknown subject", |spec| {
            let spread = vec!["zone".to_owned()];
            edit_task(spec, |task| {
                task.placement = Some(Placement { spread, ..Placement::default() });
            });
        }),
        ("affinity and anti-affinity to db contradict each other", |spec| {
            let service = "db".to_owned();
            let near = Affinity { service, ..Affinity::default() };
            let affinities = vec![near.clone(), Affinity { anti: true, ..near }];
            edit_task(spec, |task| {
                task.placement = Some(Placement { affinities, ..Placement::default() });
            });
        }),
        ("memory: the reservation must not exceed the limit", |spec| {
            edit_task(spec, |task| {
                let limits = ContainerLimits { memory_bytes: 1, ..ContainerLimits::default() };
                task.container.get_or_insert_default().limits = Some(limits);
                task.reservations = Some(Resources { memory_bytes: 2, ..Resources::default() });
            });
        }),
        ("update: the max failure ratio 1.5 is not between 0 and 1", |spec| {
            set_update_config(
                spec,
                UpdateConfig { max_failure_ratio: 1.5, ..UpdateConfig::default() },
            );
        }),
        ("update: the progress deadline must be greater than 0", |spec| {
            let progress_deadline = Some(shoal_proto::ProtoDuration::default());
            set_update_config(spec, UpdateConfig { progress_deadline, ..UpdateConfig::default() });
        }),
        ("update: a canary needs at least 1 replica", |spec| {
            let canary = Some(Default::default());
            set_update_config(spec, UpdateConfig { canary, ..UpdateConfig::default() });
        }),
        ("update: a canary must last more than 0 s", |spec| {
            let duration = Some(shoal_proto::ProtoDuration::default());
            let canary = Some(shoal_proto::v1::Canary { replicas: 1, duration });
            set_update_config(spec, UpdateConfig { canary, ..UpdateConfig::default() });
        }),
        ("update: a delay of more than a year is not allowed", |spec| {
            let delay = shoal_proto::ProtoDuration { seconds: i64::MAX, nanos: 0 };
            set_update_config(spec, UpdateConfig { delay: Some(delay), ..UpdateConfig::default() });
        }),
        ("update: start-first runs two tasks of a slot at once, which fencing forbids", |spec| {
            let order = UpdateOrder::StartFirst.into();
            set_update_config(spec, UpdateConfig { order, ..UpdateConfig::default() });
            edit_task(spec, |task| task.fenced = true);
        }),
        ("rollback: the failure action must be pause or continue", |spec| {
            let failure_action = UpdateFailureAction::Rollback.into();
            declared(spec, "web").rollback =
                Some(UpdateConfig { failure_action, ..UpdateConfig::default() });
        }),
        ("schedule: only jobs can be scheduled", |spec| {
            let cron = "@daily".to_owned();
            declared(spec, "web").schedule = Some(Schedule { cron, ..Schedule::default() });
        }),
        ("invalid schedule \"* * *\"", |spec| run_at(spec, "* * *", "")),
        ("the schedule \"0 0 30 2 *\" never matches a date", |spec| run_at(spec, "0 0 30 2 *", "")),
        ("the time zone \"Moon\" is unknown", |spec| run_at(spec, "@daily", "Moon")),
        ("update: not supported for jobs", |spec| {
            run_at(spec, "@daily", "");
            set_update_config(spec, UpdateConfig::default());
        }),
        ("restart: max_attempts cannot be used with the condition none", |spec| {
            let condition = RestartCondition::None.into();
            let restart = RestartPolicy { condition, max_attempts: 3, ..RestartPolicy::default() };
            edit_task(spec, |task| task.restart = Some(restart));
        }),
        ("a restart delay of more than 24 h is not allowed", |spec| {
            let delay = Some(shoal_proto::ProtoDuration { seconds: 86_401, nanos: 0 });
            let restart = RestartPolicy { delay, ..RestartPolicy::default() };
            edit_task(spec, |task| task.restart = Some(restart));
        }),
        ("a stop grace period of more than 24 h is not allowed", |spec| {
            let grace = shoal_proto::ProtoDuration { seconds: i64::MAX, nanos: 0 };
            edit_task(spec, |task| {
                task.container.get_or_insert_default().stop_grace_period = Some(grace);
            });
        }),
        ("a replicated job must have at least 1 task", |spec| {
            run_at(spec, "@daily", "");
            let job = ReplicatedJobMode::default();
            let mode = Some(service_mode::Mode::ReplicatedJob(job));
            declared(spec, "web").mode = Some(ServiceMode { mode });
        }),
        ("secret \"key\" is not declared", |spec| {
            let used = PayloadReference { payload_id: "key".to_owned(), ..Default::default() };
            edit_task(spec, |task| task.container.get_or_insert_default().payloads = vec![used]);
        }),
        ("secret key: invalid variable name", |spec| {
            let (name, env) = ("key".to_owned(), "KEY=".to_owned());
            let used = PayloadReference { name, env, ..Default::default() };
            edit_task(spec, |task| task.container.get_or_insert_default().payloads = vec![used]);
        }),
        ("/run/key is used twice", |spec| {
            let (name, target) = ("key".to_owned(), "/run/key".to_owned());
            let used = PayloadReference { name, target, ..Default::default() };
            let twice = vec![used.clone(), used];
            edit_task(spec, |task| task.container.get_or_insert_default().payloads = twice);
        }),
    ];
    for (rule, edit) in cases {
        let mut spec = stack_spec("app", &["web"]);
        edit(&mut spec);
        let error = deploy(&mut Cluster::default(), &spec).expect_err(rule);
        assert!(error.to_string().contains(rule), "{rule:?} is not in {:?}", error.to_string());
    }
}

#[test]
fn service_mode_is_immutable() {
    let mut cluster = Cluster::default();
    let mut spec = stack_spec("app", &["web"]);
    deploy(&mut cluster, &spec).unwrap();
    run_at(&mut spec, "@daily", "");
    let error = deploy(&mut cluster, &spec).expect_err("it was replicated").to_string();
    assert_eq!(
        error,
        "service app_web: its mode cannot be changed; remove and recreate the service"
    );
}

#[test]
fn service_without_stack_uses_default_network() {
    let mut cluster = Cluster::default();
    for name in ["one", "two"] {
        cluster
            .commit(|store, context, changes| {
                create_service(store, service_spec(name, 1), context, changes)
            })
            .unwrap();
    }
    let network = cluster.store.network_by_name("cluster").unwrap().id.to_string();
    for name in ["one", "two"] {
        let spec = cluster.store.service_by_name(name).unwrap().spec.clone();
        assert_eq!(spec.task.as_ref().unwrap().networks[0].network_id, network);
    }
    let (taken, _) = cluster.propose(|store, context, changes| {
        create_service(store, service_spec("one", 1), context, changes)
    });
    assert!(taken.unwrap_err().to_string().contains("a service named one already exists"));
    let service = (**cluster.store.service_by_name("one").unwrap()).clone();
    cluster.put(Service { removing: true, ..service });
    let (leaving, _) = cluster.propose(|store, context, changes| {
        create_service(store, service_spec("one", 1), context, changes)
    });
    assert!(leaving.unwrap_err().to_string().contains("service one is being removed"));
}

#[test]
fn accepts_an_earlier_version_unless_the_spec_has_changed_since() {
    let mut cluster = Cluster::default();
    cluster
        .commit(|store, context, changes| {
            create_service(store, service_spec("web", 1), context, changes)
        })
        .unwrap();
    let seen = (**cluster.store.service_by_name("web").unwrap()).clone();
    let mut reported = seen.clone();
    reported.update.message = "completed".to_owned();
    let ((), changes) = cluster.propose(|_, context, changes| changes.update(context, reported));
    cluster.apply(changes);

    let earlier = seen.meta.version;
    for (version, is_accepted) in [(u64::MAX, false), (earlier, true), (earlier, false)] {
        let service = (**cluster.store.service_by_name("web").unwrap()).clone();
        let mut spec = (*seen.spec).clone();
        spec.task.get_or_insert_default().force_update += 1;
        let (updated, changes) = cluster.propose(|store, context, changes| {
            update_service(store, &service, version, spec, context, changes)
        });
        cluster.apply(changes);
        assert_eq!(updated.is_ok(), is_accepted, "{version}: {updated:?}");
    }
}

#[test]
fn rejects_update_based_on_stale_version() {
    let mut cluster = Cluster::default();
    cluster
        .commit(|store, context, changes| {
            create_service(store, service_spec("web", 1), context, changes)
        })
        .unwrap();
    let seen = (**cluster.store.service_by_name("web").unwrap()).clone();
    for (replicas, expected) in [(2, ""), (3, "service web was modified concurrently")] {
        let service = (**cluster.store.service_by_name("web").unwrap()).clone();
        let mut spec = (*seen.spec).clone();
        spec.mode = service_spec("", replicas).mode;
        let (updated, changes) = cluster.propose(|store, context, changes| {
            update_service(store, &service, seen.meta.version, spec, context, changes)
        });
        cluster.apply(changes);
        let message = updated.err().map(|error| error.to_string()).unwrap_or_default();
        assert!(
            message.contains(expected) && message.is_empty() == expected.is_empty(),
            "{message}"
        );
    }
}

#[test]
fn unknown_revision_error_lists_available_revisions() {
    let mut cluster = Cluster::default();
    cluster
        .commit(|store, context, changes| {
            create_service(store, service_spec("web", 1), context, changes)
        })
        .unwrap();
    let web = (**cluster.store.service_by_name("web").unwrap()).clone();
    for (number, expected) in [
        (0, "service web has no earlier revision to roll back to"),
        (7, "service web has no revision 7; available revisions: 1"),
    ] {
        let (refused, _) = cluster.propose(|store, context, changes| {
            roll_back_service(store, &web, number, Default::default(), context, changes)
        });
        assert_eq!(refused.unwrap_err().to_string(), expected);
    }
}

#[test]
fn rejects_duplicate_port_within_stack() {
    let mut spec = stack_spec("app", &["web", "db"]);
    declared(&mut spec, "web").ports = vec![port(8080)];
    declared(&mut spec, "db").ports = vec![port(8080)];
    let deployed = deploy(&mut Cluster::default(), &spec);
    assert!(deployed.is_err(), "{deployed:?}");
}

#[test]
fn a_port_can_move_between_services_of_a_stack() {
    let mut cluster = Cluster::default();
    let mut spec = stack_spec("app", &["web", "db"]);
    declared(&mut spec, "web").ports = vec![port(8080)];
    deploy(&mut cluster, &spec).unwrap();
    declared(&mut spec, "web").ports.clear();
    declared(&mut spec, "db").ports = vec![port(8080)];
    assert_eq!(deploy(&mut cluster, &spec).unwrap().updated, ["app_web", "app_db"]);
}

#[test]
fn allocated_port_conflicts_within_stack() {
    let mut cluster = Cluster::default();
    let mut spec = stack_spec("app", &["web", "db"]);
    declared(&mut spec, "web").ports = vec![port(0)];
    deploy(&mut cluster, &spec).unwrap();
    cluster.commit(|store, context, changes| {
        allocate(store, context, changes);
    });
    let allocated = service_of(&cluster, "app_web").ports[0].published_port;
    declared(&mut spec, "db").ports = vec![port(allocated)];
    let refused = deploy(&mut cluster, &spec).unwrap_err().to_string();
    assert!(refused.contains("already published by service app_web"), "{refused}");
    declared(&mut spec, "web").ports.clear();
    deploy(&mut cluster, &spec).unwrap();
}

#[test]
fn keys_with_same_name_must_define_same_object() {
    let mut cluster = Cluster::default();
    cluster.put(network(1, "outside", ""));
    let mut spec = stack_spec("app", &["web"]);
    let again = StackNetwork { key: "again".to_owned(), ..spec.networks[0].clone() };
    spec.networks.push(again);
    let error = deploy(&mut cluster, &spec).unwrap_err();
    assert_eq!(error.source_path(&spec).as_deref(), Some("networks/again"));
    assert!(error.to_string().contains("net and again are both called app_net"), "{error}");

    // Two keys for the same external network merge into one attachment.
    for declared in &mut spec.networks {
        declared.external = true;
        declared.spec.get_or_insert_default().name = "outside".to_owned();
    }
    edit_task(&mut spec, |task| {
        let mut more = task.networks[0].clone();
        (more.network_id, more.aliases) = ("again".to_owned(), vec!["www".to_owned()]);
        task.networks.push(more);
    });
    let config = |key: &str, data: &[u8]| StackPayload {
        key: key.to_owned(),
        spec: Some(PayloadSpec {
            kind: PayloadKind::Config.into(),
            name: "app_conf".to_owned(),
            ..PayloadSpec::default()
        }),
        external: false,
        data: data.to_vec(),
        keep_data: false,
    };
    spec.payloads = vec![config("one", b"same"), config("two", b"same")];
    deploy(&mut cluster, &spec).unwrap();
    let task = service_of(&cluster, "app_web").task_spec();
    assert_eq!((task.networks.len(), &*task.networks[0].aliases), (1, &["www".to_owned()][..]));
    let versions = cluster.store.payload_versions(PayloadKind::Config, "app_conf");
    assert_eq!(versions.count(), 1);

    spec.payloads = vec![config("one", b"same"), config("two", b"other")];
    let error = deploy(&mut cluster, &spec).unwrap_err();
    assert_eq!(error.source_path(&spec).as_deref(), Some("configs/two"));
}

#[test]
fn external_network_is_used_unchanged() {
    let mut cluster = Cluster::default();
    let shared = network(7, "shared", "10.9.0.0/24");
    cluster.put(shared.clone());
    let mut spec = stack_spec("app", &["web"]);
    spec.networks[0].external = true;
    let name = "shared".to_owned();
    spec.networks[0].spec = Some(NetworkSpec { name, ..NetworkSpec::default() });
    deploy(&mut cluster, &spec).unwrap();
    let task = service_of(&cluster, "app_web").task_spec();
    assert_eq!(task.networks[0].network_id, shared.id.to_string());
    let after = cluster.store.network(shared.id).unwrap();
    assert_eq!((after.stack, &after.spec), (None, &shared.spec));
}

#[test]
fn changed_subnet_recreates_the_network() {
    let mut cluster = Cluster::default();
    let mut spec = stack_spec("app", &["web"]);
    let net = |cluster: &Cluster| cluster.store.network_by_name("app_net").unwrap().clone();
    let mut deployed = |cluster: &mut Cluster, enable_ipv6, subnet6: &str| {
        let declared = spec.networks[0].spec.get_or_insert_default();
        declared.enable_ipv6 = enable_ipv6;
        subnet6.clone_into(&mut declared.subnet6);
        deploy(cluster, &spec)?;
        // One pass releases the addresses, and the next pass replaces the subnets.
        for _ in 0..2 {
            cluster.commit(|store, context, changes| {
                let stack = store.stack_by_name("app").unwrap();
                crate::orchestrator::reconcile_stack(store, stack, context, changes);
            });
            cluster.commit(allocate);
        }
        Ok::<_, DeployError>(net(cluster))
    };
    let first = deployed(&mut cluster, true, "fd00:1::/64").unwrap();
    assert_eq!(first.subnet6, "fd00:1::/64".parse().ok());
    for (enable_ipv6, requested, expected) in
        [(true, "fd00:2::/64", "fd00:2::/64"), (true, "", "fd00:2::/64"), (false, "", "")]
    {
        let after = deployed(&mut cluster, enable_ipv6, requested).unwrap();
        assert_eq!((after.id, after.subnet6), (first.id, expected.parse().ok()));
        assert_eq!(service_of(&cluster, "app_web").vips.len(), 1);
    }
}

#[test]
fn address_pair_in_use_recreates_the_network() {
    let mut cluster = Cluster::default();
    let mut spec = stack_spec("app", &["web"]);
    let pair = |address6: &str| AddressPair {
        address: "10.9.0.16".to_owned(),
        address6: address6.to_owned(),
    };
    let net = spec.networks[0].spec.get_or_insert_default();
    (net.subnet, net.subnet6) = ("10.9.0.0/24".to_owned(), "fd00:9::/64".to_owned());
    (net.enable_ipv6, net.pairs) = (true, vec![pair("fd00:9::16")]);
    deploy(&mut cluster, &spec).unwrap();
    let allocate = |cluster: &mut Cluster| {
        cluster.commit(|store, context, changes| {
            allocate(store, context, changes);
        });
        cluster.store.network_by_name("app_net").unwrap().clone()
    };
    let net = allocate(&mut cluster);
    let at = |net: &Network, address: &str| net.ipv6_for(ip(address)).unwrap().to_string();
    assert_eq!(at(&net, "10.9.0.16"), "fd00:9::16");
    assert_eq!(
        at(&net, "10.9.0.22"),
        "fd00:9::10",
        "the displaced address gets the freed IPv6 address"
    );
    // The pair can change while neither address is in use.
    spec.networks[0].spec.get_or_insert_default().pairs = vec![pair("fd00:9::17")];
    deploy(&mut cluster, &spec).unwrap();
    let net = allocate(&mut cluster);
    assert_eq!(at(&net, "10.9.0.16"), "fd00:9::17");
    assert_eq!(at(&net, "10.9.0.22"), "fd00:9::16");
    let mut holder = task(1, service_of(&cluster, "app_web"), 1);
    let address = "10.9.0.16/24".parse().unwrap();
    holder.networks =
        vec![Attachment { network: net.id, address, aliases: Vec::new(), stable: false }];
    cluster.put(holder);
    spec.networks[0].spec.get_or_insert_default().pairs = Vec::new();
    let warnings = deploy(&mut cluster, &spec).unwrap().warnings;
    assert!(warnings[0].starts_with("recreating network app_net"), "{warnings:?}");
}

#[test]
fn second_concurrent_deploy_conflicts() {
    for there_already in [false, true] {
        let mut cluster = Cluster::default();
        let mut spec = stack_spec("app", &["web"]);
        if there_already {
            deploy(&mut cluster, &spec).unwrap();
        }
        declared(&mut spec, "web").mode = service_spec("", 2).mode;
        let (_, first) = propose(&mut cluster, &spec);
        declared(&mut spec, "web").mode = service_spec("", 3).mode;
        let (_, second) = propose(&mut cluster, &spec);
        cluster.apply(first);
        let index = cluster.store.version() + 1;
        let conflict = cluster.store.apply(index, second).expect_err("it read an old version");
        assert_eq!(matches!(conflict, Conflict::Stale { .. }), there_already, "{conflict}");
        assert_eq!(service_of(&cluster, "app_web").mode(), store::ServiceMode::Replicated(2));
    }
}

#[test]
fn scaling_keeps_spec_version() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 2));
    let web = service_of(&cluster, "web").clone();
    let mut scale = |replicas| {
        cluster.propose(|store, context, changes| {
            scale_service(store, &web, replicas, context, changes)
        })
    };
    let (scaled, changes) = scale(5);
    assert_eq!(scaled, Ok(()));
    let [Change::Put { object: Object::Service(new), .. }] = &changes[..] else {
        panic!("expected one service change, got {changes:?}")
    };
    assert_eq!(
        (new.mode(), new.spec_version),
        (store::ServiceMode::Replicated(5), web.spec_version)
    );
    assert_eq!(new.spec.task, web.spec.task);
    assert_eq!(scale(2), (Ok(()), vec![]), "the replica count is unchanged");
    assert!(matches!(scale(100_001).0, Err(DeployError::Spec(_))));
}

#[test]
fn only_replicated_services_can_be_scaled() {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 2);
    spec_of(&mut web).mode = None;
    let (scaled, changes) =
        cluster.propose(|store, context, changes| scale_service(store, &web, 3, context, changes));
    assert_eq!(scaled, Err(DeployError::NotReplicated { service: "web".to_owned() }));
    assert!(changes.is_empty());
}

#[test]
fn scaling_replicated_job_sets_completions() {
    let mut cluster = Cluster::default();
    let mut web = service(1, "web", 1);
    let job = ReplicatedJobMode { max_concurrent: 0, total_completions: 2 };
    spec_of(&mut web).mode =
        Some(ServiceMode { mode: Some(service_mode::Mode::ReplicatedJob(job)) });
    cluster.put(web);
    let web = service_of(&cluster, "web").clone();
    let (none, _) =
        cluster.propose(|store, context, changes| scale_service(store, &web, 0, context, changes));
    assert!(matches!(none, Err(DeployError::Spec(_))));
    cluster
        .commit(|store, context, changes| scale_service(store, &web, 3, context, changes))
        .unwrap();
    let scaled = service_of(&cluster, "web");
    let expected = store::ServiceMode::ReplicatedJob { concurrent: 3, completions: 3 };
    assert_eq!((scaled.mode(), scaled.job.iteration), (expected, 0));
}

#[test]
fn removal_is_idempotent() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 2));
    cluster.put(stack(1, "app"));
    for expected in [2, 0] {
        let web = service_of(&cluster, "web").clone();
        let app = stack_of(&cluster, "app").clone();
        let ((), changes) = cluster.propose(|_, context, changes| {
            remove_service(&web, context, changes);
            remove_stack(&app, context, changes);
        });
        assert_eq!(changes.len(), expected);
        cluster.apply(changes);
        let removing = [service_of(&cluster, "web").removing, stack_of(&cluster, "app").removing];
        assert_eq!(removing, [true, true]);
    }
}

#[test]
fn stack_networks_are_committed_with_subnets() {
    let with = |name: &str, subnets: &[&str]| {
        let mut spec = stack_spec(name, &["web"]);
        for (number, subnet) in subnets.iter().enumerate() {
            let (key, subnet) = (format!("net{number}"), (*subnet).to_owned());
            let own = NetworkSpec { name: format!("{name}_{key}"), subnet, ..Default::default() };
            spec.networks.push(StackNetwork { key, spec: Some(own), external: false });
        }
        spec
    };
    let mut cluster = Cluster::default();
    let refused = deploy(&mut cluster, &with("a", &["10.78.0.0/24", "10.78.0.0/16"])).unwrap_err();
    assert!(refused.to_string().contains("overlaps network a_net0"), "{refused}");
    deploy(&mut cluster, &with("a", &["", "10.208.0.0/22"])).unwrap();
    assert!(cluster.store.networks().all(|network| network.subnet.is_some()));
    let [first, second] =
        ["b", "c"].map(|name| propose(&mut cluster, &with(name, &["10.77.0.0/24"])).1);
    cluster.apply(first);
    assert!(cluster.store.apply(cluster.store.version() + 1, second).is_err());
}

#[test]
fn redeploy_resumes_paused_update() {
    let (mut cluster, spec) = (Cluster::default(), stack_spec("app", &["web"]));
    deploy(&mut cluster, &spec).unwrap();
    let mut web = service_of(&cluster, "app_web").clone();
    web.update.set_state(shoal_proto::v1::UpdateState::Paused);
    let mut held = task(1, &web, 1);
    let later = cluster.now + std::time::Duration::from_secs(60);
    held.not_before = Some(shoal_proto::api::time::timestamp(later));
    cluster.put(web);
    cluster.put(held);
    assert_eq!(deploy(&mut cluster, &spec).unwrap().updated, ["app_web"]);
    let state = service_of(&cluster, "app_web").update.state();
    assert_eq!((state, cluster.store.tasks().count()), (shoal_proto::v1::UpdateState::Updating, 0));
}

#[test]
fn redeploy_keeps_update_paused_until_crashed_tasks_have_recovered() {
    let (mut cluster, spec) = (Cluster::default(), stack_spec("app", &["web"]));
    deploy(&mut cluster, &spec).unwrap();
    let mut web = service_of(&cluster, "app_web").clone();
    web.update.set_state(shoal_proto::v1::UpdateState::Paused);
    let mut crashed = task(1, &web, 1);
    crashed.status.set_state(TaskState::Failed);
    crashed.status.container_id = "container".to_owned();
    let outdated = store::Task { spec_version: 0, ..task(2, &web, 2) };
    let [elsewhere, replacement] =
        [task(3, &web, 3), task(4, &web, 1)].map(|task| placed(task, 1, TaskState::Assigned));
    cluster.put(web);
    cluster.put(crashed);
    cluster.put(outdated);
    assert_eq!(deploy(&mut cluster, &spec).unwrap().updated, [""; 0]);
    for task in [elsewhere, replacement] {
        cluster.now += crate::rules::revision::STABLE_PERIOD;
        cluster.put(task.clone());
        cluster.report(task.id, TaskState::Running);
        assert_eq!(deploy(&mut cluster, &spec).unwrap().updated, [""; 0]);
    }
    cluster.now += crate::rules::revision::STABLE_PERIOD;
    assert_eq!(deploy(&mut cluster, &spec).unwrap().updated, ["app_web"]);
    let state = service_of(&cluster, "app_web").update.state();
    assert_eq!(state, shoal_proto::v1::UpdateState::Updating);
}
