//! A simulated client that joins hosts, drains nodes, and deploys, scales and removes services. It
//! records acknowledged writes to verify their durability.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_core::clock_random::Context;
use shoal_core::deploy;
use shoal_core::node::{self, NodeUpdate};
use shoal_core::rules::settings::Settings;
use shoal_core::store::{Change, Changes, Service, Store};
use shoal_manager::raft::ProposeError;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    ContainerSpec, GenericReservation, GlobalJobMode, GlobalMode, NetworkAttachmentSpec,
    NetworkSpec, NodeAvailability, NodeRole, Placement, PortSpec, PublishMode, ReplicatedJobMode,
    ReplicatedMode, Resources, Schedule, ServiceMode, ServiceSpec, StackNetwork, StackService,
    StackSpec, TaskSpec, UpdateConfig, UpdateFailureAction, UpdateOrder, service_mode,
};

use super::manager::{Manager, joined_node};
use super::{HostId, Rng, World, features, node_id, shared_resources};

#[derive(Default)]
pub(super) struct Client {
    number: u64,
    pending: BTreeMap<u64, Operation>,
    stacks: u64,
    /// Hosts whose join was acknowledged.
    joined: BTreeSet<HostId>,
    /// Last acknowledged revision of each stack. Stacks that may have been removed have no entry.
    acknowledged: BTreeMap<String, u64>,
}

/// An operation that the client requested.
#[derive(Debug, Clone)]
enum Operation {
    Join { host: HostId },
    Deploy { stack: String },
    Other,
}

impl Client {
    pub(super) fn act(&mut self, world: &mut World, managers: &mut BTreeMap<HostId, Manager>) {
        let leaders: Vec<HostId> = managers
            .values()
            .filter(|manager| manager.is_leader())
            .map(|manager| manager.host)
            .collect();
        if leaders.is_empty() {
            return;
        }
        // The request may go to a partitioned manager that still considers itself the leader.
        let host = leaders[world.rng.below(leaders.len() as u64) as usize];
        let hosts_with_managers: BTreeSet<HostId> = managers.keys().copied().collect();
        let manager = managers.get_mut(&host).unwrap();
        let Some(store) = manager.published().map(|published| published.store()) else { return };
        if store.cluster().is_none() {
            return;
        }
        let now = world.clock(host);
        let mut choice = world.rng.clone();
        let mut rng = Rng(choice.next());
        let mut random = || rng.bits();
        let mut context = Context { now, random: &mut random };
        // Simulate concurrent clients that act on the same store version.
        let count = if choice.chance(40) { 2 + choice.below(2) } else { 1 };
        let decided: Vec<_> = (0..count)
            .filter_map(|_| {
                self.decide(world, &store, &mut context, &mut choice, &hosts_with_managers)
            })
            .collect();
        world.rng = choice;
        for (operation, changes) in decided.into_iter().filter(|(_, changes)| !changes.is_empty()) {
            self.number += 1;
            self.pending.insert(self.number, operation);
            manager.propose(self.number, changes);
        }
    }

    fn decide(
        &mut self,
        world: &World,
        store: &Store,
        context: &mut Context<'_>,
        choice: &mut Rng,
        managers: &BTreeSet<HostId>,
    ) -> Option<(Operation, Vec<Change>)> {
        let mut changes = Changes::default();
        let missing = world.skew.keys().find(|host| store.node(node_id(**host)).is_none());
        if let Some(host) = missing.copied() {
            let raft_id = managers.contains(&host).then(|| node::raft_id(context.bits()));
            changes.create(context, joined_node(host, raft_id));
            return Some((Operation::Join { host }, changes.into_vec()));
        }
        let names: Vec<String> = store.stacks().map(|stack| stack.spec.name.clone()).collect();
        let any = |choice: &mut Rng| names[choice.below(names.len() as u64) as usize].clone();
        match choice.below(40) {
            36..=39 => {
                features::start(choice.below(features::COUNT), store, context, &mut changes)?;
                Some((Operation::Other, changes.into_vec()))
            }
            30..=35 => {
                shared_resources::change(store, context, choice, &mut changes)?;
                Some((Operation::Other, changes.into_vec()))
            }
            20 | 21 => {
                let hosts: Vec<HostId> = managers.iter().copied().collect();
                let host = hosts[choice.below(hosts.len() as u64) as usize];
                let node = store.node(node_id(host))?;
                let role = match node.spec.role() {
                    NodeRole::Manager => NodeRole::Worker,
                    NodeRole::Worker => NodeRole::Manager,
                };
                let update = NodeUpdate { role: Some(role), ..NodeUpdate::default() };
                node::update(store, node, &update, context, &mut changes).ok()?;
                Some((Operation::Other, changes.into_vec()))
            }
            22 | 23 => {
                let service = any_service(store, choice)?;
                let number = choice.below(4);
                deploy::roll_back_service(
                    store,
                    service,
                    number,
                    shoal_proto::v1::SecretChoice::Replace.into(),
                    context,
                    &mut changes,
                )
                .ok()?;
                Some((Operation::Other, changes.into_vec()))
            }
            24 | 25 => {
                let service = any_service(store, choice)?;
                let replicas = choice.below(5);
                deploy::scale_service(store, service, replicas, context, &mut changes).ok()?;
                Some((Operation::Other, changes.into_vec()))
            }
            26 => {
                let service = any_service(store, choice)?;
                let spec = (*service.spec).clone();
                deploy::update_service(store, service, 0, spec, context, &mut changes).ok()?;
                Some((Operation::Other, changes.into_vec()))
            }
            27 => {
                let mut new = (**store.cluster()?).clone();
                let mut settings = Settings::from_store(store);
                settings.rebalance = choice.chance(50);
                settings.rebalance_interval = Duration::from_secs(1);
                new.state.spec = Some(settings.spec());
                let edge = settings.rebalance.then(|| "node.labels.zone!=1".to_owned());
                new.state.edge_constraints = Vec::from_iter(edge);
                changes.update(context, new);
                Some((Operation::Other, changes.into_vec()))
            }
            28 | 29 => {
                let nodes: Vec<_> = store.nodes().collect();
                let node = nodes[choice.below(nodes.len() as u64) as usize];
                let update = match choice.below(3) {
                    0 => NodeUpdate {
                        remove_labels: vec!["zone".to_owned()],
                        ..NodeUpdate::default()
                    },
                    zone => NodeUpdate {
                        add_labels: BTreeMap::from([("zone".to_owned(), zone.to_string())]),
                        ..NodeUpdate::default()
                    },
                };
                node::update(store, node, &update, context, &mut changes).ok()?;
                Some((Operation::Other, changes.into_vec()))
            }
            0..=5 => {
                self.stacks += 1;
                self.deploy(store, format!("s{}", self.stacks), context, choice)
            }
            6..=13 if !names.is_empty() => self.deploy(store, any(choice), context, choice),
            14 | 15 if !names.is_empty() => {
                let name = any(choice);
                let stack = store.stack_by_name(&name)?;
                deploy::remove_stack(stack, context, &mut changes);
                self.acknowledged.remove(&name);
                Some((Operation::Other, changes.into_vec()))
            }
            _ => {
                let nodes: Vec<_> = store.nodes().collect();
                let node = nodes[choice.below(nodes.len() as u64) as usize];
                let availability = match choice.below(4) {
                    0 => NodeAvailability::Drain,
                    1 => NodeAvailability::Pause,
                    _ => NodeAvailability::Active,
                };
                let update =
                    NodeUpdate { availability: Some(availability), ..NodeUpdate::default() };
                node::update(store, node, &update, context, &mut changes).ok()?;
                Some((Operation::Other, changes.into_vec()))
            }
        }
    }

    fn deploy(
        &self,
        store: &Store,
        stack: String,
        context: &mut Context<'_>,
        choice: &mut Rng,
    ) -> Option<(Operation, Vec<Change>)> {
        let mut changes = Changes::default();
        let mut spec = spec(&stack, choice);
        shared_resources::attach_shared(store, &mut spec, choice);
        deploy::deploy_stack(store, spec, true, context, &mut changes).ok()?;
        Some((Operation::Deploy { stack }, changes.into_vec()))
    }

    pub(super) fn handle_response(&mut self, number: u64, outcome: &Result<Store, ProposeError>) {
        let Some(operation) = self.pending.remove(&number) else { return };
        let Ok(store) = outcome else { return };
        match operation {
            Operation::Join { host } => drop(self.joined.insert(host)),
            Operation::Deploy { stack } => {
                if let Some(now) = store.stack_by_name(&stack) {
                    self.acknowledged.insert(stack, now.revision);
                }
            }
            Operation::Other => {}
        }
    }

    /// Asserts that no acknowledged write was lost.
    pub(super) fn check_acknowledged(&self, store: &Store) {
        for host in &self.joined {
            assert!(
                store.node(node_id(*host)).is_some(),
                "host {host} is missing after an acknowledged join"
            );
        }
        for (name, revision) in &self.acknowledged {
            let now = store.stack_by_name(name).map(|stack| stack.revision);
            let removing =
                self.pending.values().any(|operation| matches!(operation, Operation::Other));
            assert!(
                now.is_some_and(|now| now >= *revision) || removing,
                "stack {name} was acknowledged at revision {revision} but is at {now:?}"
            );
        }
    }
}

fn any_service<'a>(store: &'a Store, choice: &mut Rng) -> Option<&'a Arc<Service>> {
    let services: Vec<_> = store.services().collect();
    services.get(choice.below(services.len() as u64) as usize).copied()
}

/// A service's mode and update order. Derived from the service name, so it never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceKind {
    Replicated,
    StartFirst,
    Global,
    Job,
    GlobalJob,
    Scheduled,
}

impl ServiceKind {
    pub(super) fn from_name(name: &str) -> Self {
        let number: u32 = name.bytes().filter(u8::is_ascii_digit).map(u32::from).sum();
        match number % 10 {
            0..=2 => Self::Replicated,
            3..=4 => Self::StartFirst,
            5..=6 => Self::Global,
            7 => Self::Job,
            8 => Self::GlobalJob,
            _ => Self::Scheduled,
        }
    }

    fn mode(self, count: u64) -> service_mode::Mode {
        use service_mode::Mode;
        match self {
            Self::Replicated | Self::StartFirst => {
                Mode::Replicated(ReplicatedMode { replicas: count })
            }
            Self::Global => Mode::Global(GlobalMode {}),
            Self::GlobalJob => Mode::GlobalJob(GlobalJobMode {}),
            // A job with zero completions would be rejected.
            Self::Job | Self::Scheduled => Mode::ReplicatedJob(ReplicatedJobMode {
                max_concurrent: count / 2,
                total_completions: count.max(1),
            }),
        }
    }

    pub(super) fn is_job(self) -> bool {
        matches!(self, Self::Job | Self::GlobalJob | Self::Scheduled)
    }

    fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }

    fn update(self, choice: &mut Rng) -> Option<UpdateConfig> {
        let order = match self {
            Self::StartFirst => UpdateOrder::StartFirst,
            Self::Replicated | Self::Global => UpdateOrder::StopFirst,
            Self::Job | Self::GlobalJob | Self::Scheduled => return None,
        };
        let action = match choice.below(3) {
            0 => UpdateFailureAction::Pause,
            1 => UpdateFailureAction::Continue,
            _ => UpdateFailureAction::Rollback,
        };
        Some(UpdateConfig {
            parallelism: Some(choice.below(3)),
            delay: Some(proto_duration(choice.millis(0, 1000))),
            failure_action: action.into(),
            monitor: Some(proto_duration(choice.millis(0, 2000))),
            max_failure_ratio: if choice.chance(30) { 0.5 } else { 0.0 },
            order: order.into(),
            progress_deadline: Some(proto_duration(Duration::from_secs(15))),
            canary: None,
        })
    }

    /// Returns a random rollback configuration, or sometimes `None`.
    fn rollback(self, choice: &mut Rng) -> Option<UpdateConfig> {
        let mut config = self.update(choice).filter(|_| choice.chance(60))?;
        if config.failure_action() == UpdateFailureAction::Rollback {
            config.set_failure_action(UpdateFailureAction::Pause);
        }
        Some(config)
    }
}

/// Returns the service's maximum replicas per node. Derived from the name, so it never changes.
pub(super) fn max_per_node(name: &str) -> Option<u64> {
    let number: u64 = name.bytes().filter(u8::is_ascii_digit).map(u64::from).sum();
    (!ServiceKind::from_name(name).is_global() && number.is_multiple_of(3))
        .then_some(1 + number % 2)
}

fn placement(name: &str, choice: &mut Rng) -> Placement {
    let constraint = match choice.below(8) {
        0 => Some("node.labels.zone==1"),
        1 => Some("node.labels.zone!=2"),
        2 => Some("node.labels.zone exists"),
        _ => None,
    };
    Placement {
        constraints: constraint.map(str::to_owned).into_iter().collect(),
        max_replicas_per_node: max_per_node(name).unwrap_or(0),
        ..Placement::default()
    }
}

/// Generates a stack of one or two services that use every kind of resource that could be
/// overcommitted.
fn spec(stack: &str, choice: &mut Rng) -> StackSpec {
    let service = |number: u64, choice: &mut Rng| {
        let name = format!("web{number}");
        let full_name = format!("{stack}_{name}");
        let kind = ServiceKind::from_name(&full_name);
        let replicas = choice.below(4);
        let repository = if kind.is_job() { "job" } else { "app" };
        let tag = ["1", "2", "3", "bad"][choice.below(4) as usize];
        let image = format!("{repository}:{tag}");
        let container = ContainerSpec { image, ..ContainerSpec::default() };
        let reservations = Resources {
            nano_cpus: choice.below(3) as i64 * 500_000_000,
            memory_bytes: choice.below(3) as i64 * (512 << 20),
            pids: 0,
        };
        let ports = if choice.chance(20) {
            let mode = if choice.chance(50) { PublishMode::Host } else { PublishMode::Ingress };
            vec![PortSpec {
                target_port: 80,
                published_port: 8000 + choice.below(4) as u32,
                mode: mode.into(),
                ..PortSpec::default()
            }]
        } else {
            Vec::new()
        };
        let gpus = choice.below(8);
        let reservation = GenericReservation { kind: "gpu".to_owned(), count: gpus };
        let task = TaskSpec {
            container: Some(container),
            reservations: Some(reservations),
            generic_reservations: if (1..=2).contains(&gpus) {
                vec![reservation]
            } else {
                Vec::new()
            },
            placement: Some(placement(&full_name, choice)),
            networks: vec![NetworkAttachmentSpec {
                network_id: "net".to_owned(),
                ..NetworkAttachmentSpec::default()
            }],
            fenced: kind != ServiceKind::StartFirst && choice.chance(40),
            priority: if choice.chance(20) { 1 } else { 0 },
            ..TaskSpec::default()
        };
        let schedule = (kind == ServiceKind::Scheduled)
            .then(|| Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() });
        let spec = ServiceSpec {
            name: full_name,
            task: Some(task),
            mode: Some(ServiceMode { mode: Some(kind.mode(replicas)) }),
            ports,
            update: kind.update(choice),
            rollback: kind.rollback(choice),
            schedule,
            ..ServiceSpec::default()
        };
        StackService { name, spec: Some(spec), replicas_omitted: None }
    };
    let count = 1 + choice.below(2);
    let net = NetworkSpec { name: format!("{stack}_net"), ..NetworkSpec::default() };
    StackSpec {
        name: stack.to_owned(),
        services: (0..count).map(|number| service(number, choice)).collect(),
        networks: vec![StackNetwork { key: "net".to_owned(), spec: Some(net), external: false }],
        ..StackSpec::default()
    }
}
