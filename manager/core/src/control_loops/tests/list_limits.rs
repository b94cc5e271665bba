//! Takes each list and map of a stack spec to its limit, through validation and the control loops.
//! The fields come from the protobuf descriptors, so a new field is tested without being listed.

mod sample;

use prost::Message as _;
use prost_reflect::{FieldDescriptor, MessageDescriptor};
use shoal_proto::api::descriptor;
use shoal_proto::v1::{
    DeployStackRequest, Mount, MountType, Placement, ReplicatedMode, ServiceMode, StackSpec,
    TaskState, service_mode,
};
use shoal_rpc::limit::lists::{self, LimitError, ListLimit};
use shoal_rpc::limit::schema::MessageType;

use super::Leader;
use crate::control_loops::Control;
use crate::deploy::{DeployError, WriterOptions, check_writers, deploy_stack, remove_stack};
use crate::rules::placement::MAX_SPREAD_LEVELS;
use crate::testing::{declared, edge_cluster, stack_spec};
use crate::volume::placement::MAX_MOUNTS;

const STACK: &str = "shop";
/// The fields whose own rules reject the sample values at the limit.
const REJECTED: &[&str] = &[
    "BackupPolicy.keep",
    "ForwardAuth.headers",
    "HttpRoute.headers",
    "LanSpec.options",
    "NetworkSpec.pairs",
    "VolumeOptions.options",
];

/// The fields that lead from a stack spec to a list or a map.
type FieldPath = Vec<FieldDescriptor>;

fn name_of(field: &FieldDescriptor) -> String {
    format!("{}.{}", field.parent_message().name(), field.name())
}

/// Returns the path of each list and map in `message`.
fn list_paths(message: &MessageDescriptor) -> Vec<FieldPath> {
    let mut paths = Vec::new();
    for field in message.fields() {
        if field.is_list() || field.is_map() {
            paths.push(vec![field.clone()]);
        }
        if let Some(inner) = field.kind().as_message().filter(|_| !field.is_map()) {
            let below = list_paths(inner).into_iter();
            paths.extend(below.map(|path| [vec![field.clone()], path].concat()));
        }
    }
    paths
}

fn check_request(spec: &StackSpec) -> Result<(), LimitError> {
    let request = DeployStackRequest { spec: Some(spec.clone()), ..Default::default() };
    lists::check(MessageType::request("/shoal.v1.Control/DeployStack"), &request.encode_to_vec())
}

impl Leader {
    /// Validates and stores a stack without checking the limits, as release 0.2 did.
    fn try_deploy(&mut self, spec: &StackSpec) -> Result<(), DeployError> {
        let (deployed, changes) = self.cluster.propose(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)?;
            check_writers(store, WriterOptions::default(), context, changes)
        });
        deployed.map(|_| self.commit(changes))
    }

    /// Runs passes until they change nothing. Unlike `settle`, does not wait for timers.
    fn run_loops(&mut self) {
        for _ in 0..50 {
            let (changed, _) = self.pass();
            let events = self.cluster.run_agents();
            self.control.observe(&self.cluster.store, &events);
            if !changed && events.is_empty() {
                return;
            }
        }
        panic!("the loops keep making changes");
    }

    fn running_tasks(&self, service: &str) -> usize {
        let store = &self.cluster.store;
        let tasks = store.service_tasks(store.service_by_name(service).unwrap().id);
        tasks.filter(|task| task.state() == TaskState::Running).count()
    }

    fn assert_other_stack_runs(&mut self, case: &str) {
        self.deploy(&stack_spec("other", &["web"]));
        self.run_loops();
        assert_eq!(self.running_tasks("other_web"), 1, "{case}");
    }

    fn assert_stack_is_removed(&mut self, case: &str) {
        let stack = self.cluster.store.stack_by_name(STACK).unwrap().clone();
        let ((), changes) =
            self.cluster.propose(|_, context, changes| remove_stack(&stack, context, changes));
        self.commit(changes);
        self.run_loops();
        assert!(self.cluster.store.stack_by_name(STACK).is_none(), "{case}");
    }
}

#[test]
fn every_list_is_harmless_at_its_limit_and_rejected_beyond() {
    let mut unexpected = Vec::new();
    for path in list_paths(&descriptor::of::<StackSpec>()) {
        let name = name_of(path.last().unwrap());
        let limit = ListLimit::of(&name).each;

        let error = check_request(&sample::stack(&path, limit + 1)).unwrap_err().to_string();
        let numbers = format!("has {} entries, and the limit is {limit};", limit + 1);
        assert!(error.contains(&numbers), "{name}: {error}");

        let spec = sample::stack(&path, limit);
        assert_eq!(check_request(&spec), Ok(()), "{name}");
        let mut leader = Leader::new(3);
        // Reservations apply only in a bootstrapped cluster.
        leader.put(edge_cluster(&[]));
        match leader.try_deploy(&spec) {
            Ok(()) => {
                leader.assert_other_stack_runs(&name);
                leader.assert_stack_is_removed(&name);
            }
            Err(_) if REJECTED.contains(&name.as_str()) => {}
            Err(error) => unexpected.push(format!("{name}: {error}")),
        }
    }
    assert!(unexpected.is_empty(), "add valid values to sample.rs: {unexpected:#?}");
}

#[test]
fn loops_use_everything_that_the_api_accepts() {
    assert_eq!(ListLimit::of("Placement.spread").each, MAX_SPREAD_LEVELS);
    assert_eq!(ListLimit::of("ContainerSpec.mounts").each, MAX_MOUNTS);
}

/// Returns a stack whose service has two replicas and the given placement.
fn placed(placement: Placement) -> StackSpec {
    let mut spec = stack_spec(STACK, &["web"]);
    let web = declared(&mut spec, "web");
    web.mode = super::replicas(2);
    web.task.get_or_insert_default().placement = Some(placement);
    spec
}

#[test]
fn stored_spec_beyond_the_limits_does_no_harm() {
    let spread = |spread| placed(Placement { spread, ..Placement::default() });
    let constrained = |constraints| placed(Placement { constraints, ..Placement::default() });
    let numbered = |prefix: &str, count| Vec::from_iter((0..count).map(|n| format!("{prefix}{n}")));
    let excluded = numbered("n", 100_000).join(",");

    let mut mounted = placed(Placement::default());
    let task = declared(&mut mounted, "web").task.get_or_insert_default();
    task.container.get_or_insert_default().mounts =
        Vec::from_iter(numbered("/srv/", 5000).into_iter().map(|source| Mount {
            r#type: MountType::Bind.into(),
            target: source.clone(),
            source,
            ..Mount::default()
        }));

    for (case, spec, running) in [
        ("equal preferences", spread(vec!["node.role".to_owned(); 6000]), 2),
        ("different preferences", spread(numbered("node.labels.l", 8000)), 2),
        ("constraints", constrained(numbered("node.labels.a!=", 100_000)), 2),
        ("values", constrained(vec![format!("node.hostname not in ({excluded})")]), 2),
        ("mounts", mounted, 0),
    ] {
        assert!(check_request(&spec).is_err(), "{case}");
        let mut leader = Leader::new(3);
        leader.try_deploy(&spec).unwrap();

        // The upgraded leader finds the spec in the log or in a backup.
        leader.control = Control::new(&leader.cluster.store);
        leader.assert_other_stack_runs(case);
        assert_eq!(leader.running_tasks("shop_web"), running, "{case}");

        let mut repaired = Leader { cluster: leader.cluster.clone(), ..Leader::new(0) };
        repaired.control.resync(&repaired.cluster.store);
        repaired.deploy(&placed(Placement::default()));
        repaired.settle();
        repaired.assert_converged(case);

        leader.assert_stack_is_removed(case);
    }
}

#[test]
fn chain_of_pending_services_with_deep_mounts_does_no_harm() {
    let names = Vec::from_iter((0..100).map(|number| format!("s{number}")));
    let mut spec = stack_spec(STACK, &Vec::from_iter(names.iter().map(String::as_str)));
    let directory = "/d".repeat(1000);
    for (number, name) in names.iter().enumerate() {
        let task = declared(&mut spec, name).task.get_or_insert_default();
        task.placement.get_or_insert_default().constraints = vec!["node.labels.a==b".to_owned()];
        let bind = |link: usize| Mount {
            r#type: MountType::Bind.into(),
            source: format!("{directory}/{link}"),
            target: format!("/{link}"),
            ..Mount::default()
        };
        task.container.get_or_insert_default().mounts = vec![bind(number), bind(number + 1)];
    }
    assert_eq!(check_request(&spec), Ok(()));

    let mut leader = Leader::new(3);
    leader.try_deploy(&spec).unwrap();
    leader.assert_other_stack_runs("chain");
    leader.assert_stack_is_removed("chain");
}

#[test]
fn pending_replicas_beside_deep_templated_mounts_do_no_harm() {
    let directory = "/d".repeat(1000);
    let bind = |source: String, number: usize| Mount {
        r#type: MountType::Bind.into(),
        source,
        target: format!("/{number}"),
        ..Mount::default()
    };
    let replicas = |replicas| {
        let mode = service_mode::Mode::Replicated(ReplicatedMode { replicas });
        Some(ServiceMode { mode: Some(mode) })
    };
    let mut spec = stack_spec(STACK, &["reader", "writer"]);

    let writer = declared(&mut spec, "writer");
    writer.mode = replicas(0);
    let templated = |number| bind(format!("{directory}/{number}/{{{{.Task.Slot}}}}"), number);
    let container = writer.task.get_or_insert_default().container.get_or_insert_default();
    container.mounts = (0..100).map(templated).collect();

    let reader = declared(&mut spec, "reader");
    reader.mode = replicas(100);
    let task = reader.task.get_or_insert_default();
    task.placement.get_or_insert_default().constraints = vec!["node.labels.a==b".to_owned()];
    let read_only = Mount { read_only: true, ..bind("/srv/data".to_owned(), 0) };
    task.container.get_or_insert_default().mounts = vec![read_only];
    assert_eq!(check_request(&spec), Ok(()));

    let mut leader = Leader::new(3);
    leader.try_deploy(&spec).unwrap();
    leader.assert_other_stack_runs("templates");
    leader.assert_stack_is_removed("templates");
}
