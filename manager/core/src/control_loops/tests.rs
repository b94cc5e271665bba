//! Tests that run all control loops against simulated agents until the cluster converges.

mod colocation;
mod conflicts;
mod host_shutdown;
mod list_limits;
mod new_ports;
mod properties;
mod removals;
mod returning_node;
mod run_state;
mod spread;
mod volumes;

use std::time::{Duration, SystemTime};

use shoal_proto::PayloadId;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Dependency, DependencyCondition, GenericReservation, GenericResource, GlobalMode, NodeState,
    PayloadReference, PayloadSpec, PortSpec, PublishMode, ReplicatedJobMode, RestartPolicy,
    Schedule, ServiceMode, StackSpec, TaskState,
};

use super::{Control, merge};
use crate::deploy::{deploy_stack, remove_stack, roll_back_service};
use crate::rules::lookup;
use crate::rules::revision::MAX_REVISIONS;
use crate::store::{self, Change, Key, Object, Task};
use crate::testing::{
    Cluster, Lcg, declared, node, port, service, service_spec, stack, stack_spec,
};

/// A leader's control loops, with simulated agents that reach the desired state immediately.
struct Leader {
    cluster: Cluster,
    control: Control,
}

impl Leader {
    fn new(nodes: u128) -> Self {
        let mut cluster = Cluster::default();
        for number in 1..=nodes {
            cluster.put(node(number));
        }
        Self { control: Control::new(&cluster.store), cluster }
    }

    fn commit(&mut self, changes: Vec<Change>) {
        let events = self.cluster.apply(changes);
        self.control.observe(&self.cluster.store, &events);
    }

    fn deploy(&mut self, spec: &StackSpec) {
        let (deployed, changes) = self.cluster.propose(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)
        });
        deployed.expect("the spec is valid");
        self.commit(changes);
    }

    /// Fails the newest task in `slot`.
    fn fail(&mut self, slot: &str) {
        let task = lookup::task(&self.cluster.store, slot).expect("the slot has a task").id;
        let events = self.cluster.report(task, TaskState::Failed);
        self.control.observe(&self.cluster.store, &events);
    }

    /// Runs one pass. Returns whether it changed anything and when the next pass is due.
    fn pass(&mut self) -> (bool, Option<SystemTime>) {
        self.pass_with_reports(|_| u64::MAX)
    }

    /// Runs one pass, before which each node has tried the ports of the version that `tried` returns.
    fn pass_with_reports(
        &mut self,
        tried: impl Fn(&store::Node) -> u64,
    ) -> (bool, Option<SystemTime>) {
        let control = &mut self.control;
        control.observe_ports(&self.cluster.store, tried);
        let uptime = self.cluster.now.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let pass = self.cluster.with(|store, context| control.run(store, uptime, context));
        let changed = !pass.changes.is_empty();
        self.commit(pass.changes);
        (changed, pass.wake_at)
    }

    /// Runs passes, advancing the clock, until no work remains.
    #[track_caller]
    fn settle(&mut self) {
        for _ in 0..200 {
            let (changed, wake_at) = self.pass();
            let events = self.cluster.run_agents();
            self.control.observe(&self.cluster.store, &events);
            if changed || !events.is_empty() {
                continue;
            }
            match wake_at {
                Some(at) => self.cluster.now = at,
                None => return,
            }
        }
        panic!(
            "the cluster did not converge: {:#?}",
            self.cluster.store.tasks().collect::<Vec<_>>()
        );
    }

    /// Asserts that every service matches its spec and that a new leader would change nothing.
    #[track_caller]
    fn assert_converged(&mut self, case: &str) {
        let store = &self.cluster.store;
        for service in store.services() {
            let up = |task: &Task| {
                task.state() == TaskState::Running
                    && task.desired == TaskState::Running
                    && task.spec_version == service.spec_version
            };
            let running = store.service_tasks(service.id).filter(|task| up(task)).count() as u64;
            let name = &service.spec.name;
            let store::ServiceMode::Replicated(wanted) = service.mode() else {
                panic!("{name} is not replicated")
            };
            assert_eq!(running, wanted, "{case}: running tasks of {name}");
            let live = store.service_tasks(service.id).filter(|task| task.is_live()).count() as u64;
            assert_eq!(live, running, "{case}: live tasks of {name}");
        }
        let mut next = Control::new(store);
        let pass = self.cluster.with(|store, context| next.run(store, Duration::ZERO, context));
        assert!(pass.changes.is_empty(), "{case}: a new leader would do {:?}", pass.changes);
    }
}

/// Returns stack `app`: three `web` replicas with a dynamic port that wait for `db` to be healthy.
fn app() -> StackSpec {
    let mut spec = stack_spec("app", &["web", "db"]);
    let web = declared(&mut spec, "web");
    web.mode = replicas(3);
    web.ports = vec![port(0)];
    let condition = DependencyCondition::Healthy.into();
    let service = "app_db".to_owned();
    web.depends_on = vec![Dependency { service, condition, required: true, restart: false }];
    spec
}

fn replicas(number: u64) -> Option<ServiceMode> {
    service_spec("", number).mode
}

fn set_image(spec: &mut StackSpec, service: &str, image: &str) {
    let task = declared(spec, service).task.as_mut().unwrap();
    task.container.as_mut().unwrap().image = image.to_owned();
}

#[test]
fn converges_after_deploy_update_failure_and_removal() {
    let mut leader = Leader::new(3);
    let mut spec = app();
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("deployed");

    declared(&mut spec, "web").mode = replicas(5);
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("scaled");

    set_image(&mut spec, "web", "app:2");
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("updated");

    leader.fail("app_web.2");
    leader.fail("app_db.1");
    leader.settle();
    leader.assert_converged("failed");

    spec.services.retain(|service| service.name == "web");
    declared(&mut spec, "web").depends_on.clear();
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("without db");
    assert_eq!(leader.cluster.store.services().count(), 1);

    let stack = leader.cluster.store.stack_by_name("app").expect("it was deployed").clone();
    let ((), changes) =
        leader.cluster.propose(|_, context, changes| remove_stack(&stack, context, changes));
    leader.commit(changes);
    leader.settle();
    let left = leader.cluster.store.objects().filter(|object| !matches!(object, Object::Node(_)));
    assert_eq!(left.count(), 0);
}

#[test]
fn converges_after_random_changes() {
    for seed in 0..15 {
        let mut random = Lcg(seed);
        let mut leader = Leader::new(2);
        let mut spec = app();
        leader.deploy(&spec);
        leader.settle();
        for step in 0..15 {
            let what = random.below(6);
            match what {
                0 => declared(&mut spec, "web").mode = replicas(random.below(6)),
                1 => set_image(&mut spec, "web", &format!("app:{step}")),
                2 => set_image(&mut spec, "db", &format!("app:{step}")),
                3 => {
                    let number = random.below(7) + 1;
                    declared(&mut spec, "web").ports = vec![port(8000 + number as u32)];
                }
                4 => drop(leader.cluster.put(node(u128::from(random.below(6)) + 1))),
                _ => leader.fail("app_db.1"),
            }
            leader.deploy(&spec);
            // Make another change while the first is in progress.
            for _ in 0..random.below(4) {
                leader.pass();
                let events = leader.cluster.run_agents();
                leader.control.observe(&leader.cluster.store, &events);
            }
            declared(&mut spec, "web").mode = replicas(random.below(6));
            leader.deploy(&spec);
            leader.settle();
            leader.assert_converged(&format!("seed {seed}, step {step}, {what}"));
        }
    }
}

#[test]
fn lost_task_is_shut_down_in_commit_that_schedules_replacement() {
    let mut leader = Leader::new(2);
    leader.deploy(&app());
    leader.settle();
    let lost = leader.cluster.store.tasks().find(|task| task.is_live()).unwrap().clone();
    let mut node = (**leader.cluster.store.node(lost.node.unwrap()).unwrap()).clone();
    node.status.set_state(NodeState::Down);
    let events = leader.cluster.put(node);
    leader.control.observe(&leader.cluster.store, &events);
    loop {
        let (changed, _) = leader.pass();
        assert!(changed, "no replacement was scheduled");
        let store = &leader.cluster.store;
        let placed = store.service_tasks(lost.service).any(|task| {
            task.slot == lost.slot && task.id != lost.id && task.is_live() && task.node.is_some()
        });
        assert_eq!(store.task(lost.id).unwrap().is_live(), !placed);
        if placed {
            return;
        }
    }
}

#[test]
fn pending_tasks_report_missing_nodes() {
    let mut leader = Leader::new(0);
    leader.deploy(&app());
    leader.settle();
    let waiting: Vec<&str> =
        leader.cluster.store.pending_tasks().map(|task| task.status.error.as_str()).collect();
    assert_eq!(waiting, ["no suitable node (the cluster has none)"; 4]);

    let events = leader.cluster.put(node(1));
    leader.control.observe(&leader.cluster.store, &events);
    leader.settle();
    leader.assert_converged("with a node");
}

#[test]
fn web_starts_in_the_pass_after_db_is_healthy() {
    let mut leader = Leader::new(1);
    leader.deploy(&app());
    leader.pass();
    leader.pass();
    let held = |leader: &Leader| {
        let web = leader.cluster.store.service_by_name("app_web").expect("it was deployed").id;
        let tasks = leader.cluster.store.service_tasks(web);
        tasks.filter(|task| task.desired == TaskState::Ready).count()
    };
    assert_eq!(held(&leader), 3);
    let db = lookup::task(&leader.cluster.store, "app_db.1").expect("db has a task").id;
    let events = leader.cluster.report(db, TaskState::Running);
    leader.control.observe(&leader.cluster.store, &events);
    leader.pass();
    assert_eq!(held(&leader), 0);
}

#[test]
fn removed_stack_releases_shared_payloads_in_batches() {
    let mut leader = Leader::new(1);
    leader.deploy(&app());
    leader.settle();
    let stack = leader.cluster.store.stack_by_name("app").unwrap().clone();
    let mut user = service(99, "user", 1);
    let mut spec = (*user.spec).clone();
    for number in 1..=20 {
        let payload = store::Payload {
            id: PayloadId::from_bits(number),
            meta: store::Meta::default(),
            spec: PayloadSpec { name: format!("app_c{number}"), ..PayloadSpec::default() }.into(),
            number: 1,
            data: vec![0; 1 << 20].into(),
            stack: Some(stack.id),
        };
        let used = PayloadReference { payload_id: payload.id.to_string(), ..Default::default() };
        let task = spec.task.get_or_insert_default();
        task.container.get_or_insert_default().payloads.push(used);
        let events = leader.cluster.put(payload);
        leader.control.observe(&leader.cluster.store, &events);
    }
    user.spec = spec.into();
    let events = leader.cluster.put(user);
    leader.control.observe(&leader.cluster.store, &events);
    let events = leader.cluster.put(store::Stack { removing: true, ..(*stack).clone() });
    leader.control.observe(&leader.cluster.store, &events);
    for _ in 0..50 {
        let before = leader.cluster.store.clone();
        leader.pass();
        let written = |payload: &&std::sync::Arc<store::Payload>| {
            before.payload(payload.id).is_some_and(|old| old.meta.version != payload.meta.version)
        };
        let written = leader.cluster.store.payloads().filter(written).count();
        assert!(written <= 4, "{written} MiB in one entry");
        let events = leader.cluster.run_agents();
        leader.control.observe(&leader.cluster.store, &events);
    }
    let store = &leader.cluster.store;
    assert!(store.stack_by_name("app").is_none());
    assert_eq!(store.payloads().filter(|payload| payload.stack.is_none()).count(), 20);
}

#[test]
fn old_task_keeps_running_while_replacement_waits_for_dependency() {
    let mut leader = Leader::new(1);
    let mut spec = app();
    leader.deploy(&spec);
    leader.settle();
    set_image(&mut spec, "db", "db:2");
    set_image(&mut spec, "web", "web:2");
    leader.deploy(&spec);
    let web = leader.cluster.store.service_by_name("app_web").unwrap().clone();
    // db reports nothing, while web's new tasks stay ready for many passes.
    for _ in 0..10 {
        leader.pass();
        let tasks = leader.cluster.store.service_tasks(web.id);
        let new = tasks.filter(|task| task.spec_version == web.spec_version && task.node.is_some());
        for id in new.map(|task| task.id).collect::<Vec<_>>() {
            let events = leader.cluster.report(id, TaskState::Ready);
            leader.control.observe(&leader.cluster.store, &events);
        }
    }
    let runs = |task: &&std::sync::Arc<Task>| {
        task.state() == TaskState::Running && task.desired == TaskState::Running
    };
    assert_eq!(leader.cluster.store.service_tasks(web.id).filter(runs).count(), 3);
    leader.settle();
    leader.assert_converged("db runs");
}

#[test]
fn a_restart_waits_for_its_delay_and_no_longer() {
    let delay = Duration::from_secs(5);
    let mut leader = Leader::new(1);
    let mut spec = stack_spec("app", &["web"]);
    let restart = RestartPolicy { delay: Some(proto_duration(delay)), ..RestartPolicy::default() };
    declared(&mut spec, "web").task.as_mut().unwrap().restart = Some(restart);
    leader.deploy(&spec);
    leader.settle();
    leader.fail("app_web.1");
    let due = leader.cluster.now + delay;
    assert_eq!(leader.pass(), (true, Some(due)));
    assert!(leader.cluster.run_agents().is_empty(), "it started early");
    leader.settle();
    assert_eq!(leader.cluster.now, due);
    leader.assert_converged("after the delay");
}

#[test]
fn update_completes_with_exclusive_host_port() {
    let mut leader = Leader::new(1);
    let mut spec = stack_spec("app", &["web"]);
    let mode = PublishMode::Host.into();
    declared(&mut spec, "web").ports = vec![PortSpec { mode, ..port(8080) }];
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("deployed");
    set_image(&mut spec, "web", "app:2");
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("updated");
}

#[test]
fn update_completes_with_exhausted_generic_resource() {
    let mut leader = Leader::new(0);
    let mut host = node(1);
    let kind = "gpu".to_owned();
    let names = vec!["gpu-a".to_owned()];
    host.description.generic_resources = vec![GenericResource { kind, count: 0, names }];
    let events = leader.cluster.put(host.clone());
    leader.control.observe(&leader.cluster.store, &events);
    let mut spec = stack_spec("app", &["web"]);
    let reservation = GenericReservation { kind: "gpu".to_owned(), count: 1 };
    let task = declared(&mut spec, "web").task.as_mut().unwrap();
    task.generic_reservations = vec![reservation];
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("deployed");
    set_image(&mut spec, "web", "app:2");
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("updated");
    let running = lookup::task(&leader.cluster.store, "app_web.1").expect("web has a task");
    assert_eq!(running.generic_resources, host.description.generic_resources);
}

#[test]
fn preempted_task_is_replaced_once_and_replacement_waits() {
    for (count, names) in [(2, vec![]), (0, vec!["a".to_owned(), "b".to_owned()])] {
        let mut leader = Leader::new(0);
        let mut host = node(1);
        let kind = "gpu".to_owned();
        host.description.generic_resources = vec![GenericResource { kind, count, names }];
        let events = leader.cluster.put(host);
        leader.control.observe(&leader.cluster.store, &events);
        let mut spec = stack_spec("app", &["low", "high"]);
        for (name, priority) in [("low", 0), ("high", 1)] {
            let task = declared(&mut spec, name).task.as_mut().unwrap();
            task.priority = priority;
            task.generic_reservations =
                vec![GenericReservation { kind: "gpu".to_owned(), count: 2 }];
        }
        let mut alone = spec.clone();
        alone.services.retain(|service| service.name == "low");
        leader.deploy(&alone);
        leader.settle();
        leader.deploy(&spec);
        // The node is slow to stop the preempted task.
        for _ in 0..10 {
            leader.pass();
        }
        let low = leader.cluster.store.service_by_name("app_low").expect("the service exists").id;
        let tasks: Vec<_> = leader.cluster.store.service_tasks(low).collect();
        assert_eq!(tasks.len(), 2, "{tasks:#?}");
        leader.settle();
        let newest = |slot| lookup::task(&leader.cluster.store, slot).expect("it has a task");
        assert_eq!(newest("app_high.1").state(), TaskState::Running);
        let waiting = newest("app_low.1");
        assert_eq!(waiting.state(), TaskState::Pending);
        assert_eq!(waiting.status.error, "no suitable node (1 lacks generic resource gpu)");
    }
}

#[test]
fn merge_yields_one_change_per_object_against_committed_versions() {
    let mut cluster = Cluster::default();
    cluster.put(stack(1, "app"));
    cluster.put(service(1, "web", 1));
    let put = |expected, object: Object| Change::Put { expected, object };
    let last: Object = service(1, "web", 3).into();
    let transient = service(2, "created and deleted", 1);
    let new: Object = service(3, "new", 1).into();
    let app = Key::Stack(stack(1, "app").id);
    // Versions of 10 and above are provisional versions from the pass's view.
    let merged = merge(
        &cluster.store,
        vec![
            put(0, transient.clone().into()),
            put(2, service(1, "web", 2).into()),
            put(0, new.clone()),
            put(10, last.clone()),
            Change::Delete { expected: 11, key: Key::Service(transient.id) },
            put(11, new.clone()),
            Change::Delete { expected: 1, key: app },
        ],
    );
    let expected = [Change::Delete { expected: 1, key: app }, put(2, last), put(0, new)];
    assert_eq!(merged, expected);
}

#[test]
fn large_deploy_completes_in_batches() {
    let mut leader = Leader::new(20);
    let mut spec = stack_spec("big", &["one", "two", "three"]);
    for name in ["one", "two", "three"] {
        let declared = declared(&mut spec, name);
        declared.mode = service_spec(name, 1500).mode;
        // There are more tasks than a network has addresses.
        declared.task.get_or_insert_default().networks.clear();
    }
    leader.deploy(&spec);
    let mut passes = 0;
    loop {
        let control = &mut leader.control;
        let pass =
            leader.cluster.with(|store, context| control.run(store, Duration::ZERO, context));
        let changed = pass.changes.iter().filter_map(Change::changed);
        let tasks = changed.filter(|key| matches!(key, Key::Task(_))).count();
        assert!(tasks <= super::MAX_BATCH_SIZE, "{tasks}");
        if pass.changes.is_empty() && pass.wake_at.is_none_or(|at| at > leader.cluster.now) {
            break;
        }
        leader.commit(pass.changes);
        passes += 1;
        assert!(passes < 100, "the cluster did not converge");
    }
    let placed = leader.cluster.store.tasks().filter(|task| task.node.is_some()).count();
    assert_eq!(placed, 4500);
    assert!(passes > 2);
}

#[test]
fn commits_with_more_nodes_than_batch_limit() {
    let mut leader = Leader::new(2500);
    let mut spec = stack_spec("app", &["web"]);
    let web = declared(&mut spec, "web");
    web.mode = Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
    web.task.get_or_insert_default().networks.clear();
    leader.deploy(&spec);
    for _ in 0..10 {
        leader.pass();
    }
    let placed = leader.cluster.store.tasks().filter(|task| task.node.is_some()).count();
    assert_eq!(placed, 2500);
}

#[test]
fn removes_service_with_more_tasks_than_batch_limit() {
    let mut leader = Leader::new(3);
    leader.control.batch_limit = 4;
    leader.deploy(&app());
    leader.settle();
    leader.assert_converged("deployed");
    let stack = leader.cluster.store.stack_by_name("app").expect("it was deployed").clone();
    let ((), changes) =
        leader.cluster.propose(|_, context, changes| remove_stack(&stack, context, changes));
    leader.commit(changes);
    leader.settle();
    assert_eq!(leader.cluster.store.services().count(), 0);
}

#[test]
fn network_is_retained_while_revision_references_it() {
    let mut leader = Leader::new(1);
    let mut spec = stack_spec("app", &["web"]);
    leader.deploy(&spec);
    leader.settle();
    let is_there = |leader: &Leader| leader.cluster.store.network_by_name("app_net").is_some();
    spec.networks[0].spec.get_or_insert_default().name = "app_other".to_owned();
    leader.deploy(&spec);
    leader.settle();
    assert!(is_there(&leader));

    let web = (**leader.cluster.store.service_by_name("app_web").unwrap()).clone();
    let (back, changes) = leader.cluster.propose(|store, context, changes| {
        roll_back_service(
            store,
            &web,
            0,
            shoal_proto::v1::SecretChoice::Replace.into(),
            context,
            changes,
        )
    });
    assert_eq!(back, Ok(1));
    leader.commit(changes);
    leader.settle();
    leader.assert_converged("rolled back");

    for number in 0..MAX_REVISIONS {
        assert!(is_there(&leader));
        set_image(&mut spec, "web", &format!("app:{number}"));
        leader.deploy(&spec);
        leader.settle();
    }
    assert!(!is_there(&leader));
}

#[test]
fn stack_removal_keeps_networks_used_by_others() {
    let mut leader = Leader::new(1);
    leader.deploy(&stack_spec("app", &["web"]));
    let mut guest = stack_spec("guest", &["web"]);
    let net = &mut guest.networks[0];
    (net.external, net.spec.get_or_insert_default().name) = (true, "app_net".to_owned());
    leader.deploy(&guest);
    leader.settle();
    let stack = leader.cluster.store.stack_by_name("app").expect("it was deployed").clone();
    let ((), changes) =
        leader.cluster.propose(|_, context, changes| remove_stack(&stack, context, changes));
    leader.commit(changes);
    leader.settle();
    assert_eq!(leader.cluster.store.stack_by_name("app"), None);
    let net =
        leader.cluster.store.network_by_name("app_net").expect("the guest stack uses the network");
    assert_eq!(net.stack, None);
    leader.assert_converged("after removing the owning stack");
}

#[test]
fn timers_are_recomputed_when_clock_moves_backward() {
    let day = Duration::from_secs(86_400);
    let mut leader = Leader::new(1);
    let mut spec = stack_spec("s", &["report"]);
    let report = declared(&mut spec, "report");
    let mode = ReplicatedJobMode { max_concurrent: 1, total_completions: 1 };
    report.mode = Some(ServiceMode { mode: Some(Mode::ReplicatedJob(mode)) });
    report.update = None;
    report.schedule = Some(Schedule { cron: "0 3 * * *".to_owned(), ..Schedule::default() });
    leader.deploy(&spec);
    let next = |leader: &mut Leader| {
        while leader.pass().0 {}
        leader.pass().1.expect("a run is scheduled")
    };
    assert!(next(&mut leader) <= leader.cluster.now + day);
    leader.cluster.now -= 30 * day;
    assert!(next(&mut leader) <= leader.cluster.now + day);
}

#[test]
fn large_stack_is_removed_in_batches() {
    let mut leader = Leader::new(1);
    leader.deploy(&stack_spec("app", &["a", "b", "c"]));
    leader.settle();
    let app = leader.cluster.store.stack_by_name("app").unwrap().clone();
    let ((), changes) =
        leader.cluster.propose(|_, context, changes| remove_stack(&app, context, changes));
    leader.commit(changes);
    (0..20).for_each(|_| leader.control.shrink_batch());
    assert!(leader.pass().1.is_some(), "there is more to do");
    assert_eq!(leader.cluster.store.services().filter(|service| service.removing).count(), 1);
    leader.settle();
    assert!(leader.cluster.store.stack_by_name("app").is_none());
}
