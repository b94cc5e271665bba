//! Random faults and operator commands.
//!
//! The operator observes the documented limits of a restore: the backup lists every host, nodes are
//! reclaimed rather than removed until they have reported, and a new backup follows any loss of a
//! disk and any change of copy that an unreachable host has missed.

use std::collections::BTreeSet;

use shoal_core::control_loops::Control;
use shoal_core::deploy::{self, WriterOptions};
use shoal_core::node::{self, NodeUpdate};
use shoal_core::store::{Meta, Node, Observation, Store};
use shoal_core::volume;
use shoal_proto::NodeId;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ContainerSpec, Mount, MountType, NodeAvailability, NodeSpec, NodeState, NodeStatus,
    ReplicatedMode, ServiceMode, ServiceSpec, StackService, StackSpec, StoreSnapshot, TaskSpec,
    TaskState, VolumeReplicas,
};

use super::ledger::data_set;
use super::{HOSTS, Simulation};

/// The name, mount source and choice of each service.
const SERVICES: [(&str, &str, VolumeReplicas); 5] = [
    ("db", "data", VolumeReplicas::Shared),
    ("reader", "data", VolumeReplicas::Unspecified),
    ("broker", "queue", VolumeReplicas::Separate),
    ("uploads", "/srv/files", VolumeReplicas::Unspecified),
    ("thumbnails", "/srv/files/", VolumeReplicas::Unspecified),
];
const VOLUMES: [&str; 3] = ["data", "queue", "queue.slot2"];

/// A cluster backup, and the node ID that each host had at the time.
#[derive(Clone)]
pub(super) struct Backup(StoreSnapshot, Vec<NodeId>);

fn stack() -> StackSpec {
    let services = SERVICES.map(|(name, source, replicas)| {
        let kind = if source.starts_with('/') { MountType::Bind } else { MountType::Volume };
        let mounts = vec![Mount {
            r#type: kind.into(),
            source: source.to_owned(),
            target: "/data".to_owned(),
            read_only: name == "reader",
            replicas: replicas.into(),
            ..Mount::default()
        }];
        let container = ContainerSpec { image: "app:1".to_owned(), mounts, ..Default::default() };
        let spec = ServiceSpec {
            name: format!("app_{name}"),
            task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
            mode: Some(ServiceMode {
                mode: Some(Mode::Replicated(ReplicatedMode { replicas: 2 })),
            }),
            ..ServiceSpec::default()
        };
        StackService { name: name.to_owned(), spec: Some(spec), replicas_omitted: None }
    });
    StackSpec { name: "app".to_owned(), services: services.into(), ..StackSpec::default() }
}

impl Simulation {
    pub(super) fn act(&mut self) {
        let host = self.rng.below(HOSTS as u64) as usize;
        let name = VOLUMES[self.rng.below(VOLUMES.len() as u64) as usize];
        match self.rng.below(46) {
            0..5 => self.deploy(),
            5..11 => self.scale(),
            11 => self.remove_stack(),
            12..14 => self.set_availability(host, NodeAvailability::Drain),
            14..18 => self.set_availability(host, NodeAvailability::Active),
            18..20 => self.hosts[host].is_connected = false,
            20..24 => self.hosts[host].is_connected = true,
            24 => self.remove_node(host),
            25 => self.rejoin(host),
            26..31 => self.reclaim(host),
            31..34 => self.back_up(),
            34..36 => self.restore(),
            36 => self.choose_copy(name, None),
            37..39 => self.choose_copy(name, Some(host)),
            39..45 => self.start_move(name, host),
            _ => self.lose_volume(host, name),
        }
    }

    /// Deploys the stack unless it exists.
    pub(super) fn deploy(&mut self) {
        self.change(|store, context, changes| {
            store.stack_by_name("app").is_none().then(|| {
                deploy::deploy_stack(store, stack(), true, context, changes)
                    .and_then(|_| {
                        deploy::check_writers(store, WriterOptions::default(), context, changes)
                    })
                    .expect("the stack should be valid")
            })
        });
    }

    fn remove_stack(&mut self) {
        self.change(|store, context, changes| {
            store.stack_by_name("app").map(|stack| deploy::remove_stack(stack, context, changes))
        });
    }

    fn scale(&mut self) {
        let (name, ..) = SERVICES[self.rng.below(SERVICES.len() as u64) as usize];
        let replicas = self.rng.below(4);
        self.change(|store, context, changes| {
            let service = store.service_by_name(&format!("app_{name}"))?;
            deploy::scale_service(store, service, replicas, context, changes).ok()
        });
    }

    fn set_availability(&mut self, host: usize, availability: NodeAvailability) {
        let id = self.hosts[host].id;
        let update = NodeUpdate { availability: Some(availability), ..NodeUpdate::default() };
        self.change(|store, context, changes| {
            node::update(store, store.node(id)?, &update, context, changes).ok()
        });
    }

    fn remove_node(&mut self, host: usize) {
        let id = self.hosts[host].id;
        self.ledger.log(format!("remove {host}"));
        self.change(|store, context, changes| {
            let node = store.node(id).filter(|_| store.unreported_node().is_none())?;
            node::remove(store, node, true, context, changes).ok()
        });
    }

    pub(super) fn join(&mut self, host: usize) {
        let (id, host) = (NodeId::from_random(self.rng.bits()), &mut self.hosts[host]);
        host.reset(id);
        let node = Node {
            id,
            meta: Meta::default(),
            spec: NodeSpec { name: format!("{}-{id}", host.name), ..NodeSpec::default() },
            description: host.description(),
            status: NodeStatus { state: NodeState::Ready.into(), ..NodeStatus::default() },
            raft_id: None,
            overlay_address: None,
        };
        self.change(|_, context, changes| {
            changes.create(context, node);
            Some(())
        });
    }

    fn rejoin(&mut self, host: usize) {
        self.ledger.log(format!("rejoin {host}"));
        let old = self.hosts[host].id;
        self.hosts[host].former.push(old);
        self.change(|store, context, changes| {
            let status = node::marked_down(store.node(old)?, context.now).status;
            changes.observe(old, Observation::Status(Box::new(status)));
            Some(())
        });
        self.join(host);
    }

    fn reclaim(&mut self, host: usize) {
        if self.store.node(self.hosts[host].id).is_none() {
            self.rejoin(host);
        }
        let id = self.hosts[host].id;
        for former in self.hosts[host].former.clone() {
            let is_done = self.change(|store, context, changes| {
                match node::reclaim(store, store.node(id)?, &former.to_string(), context, changes) {
                    Ok(_) | Err(node::ReclaimError::NotFound(_)) => Some(()),
                    Err(_) => None,
                }
            });
            self.ledger.log(format!("reclaim {host}: {is_done}"));
            self.hosts[host].former.retain(|other| !is_done || *other != former);
        }
    }

    /// Returns whether every host is a member under a single ID.
    fn is_whole(&self) -> bool {
        self.hosts.iter().all(|host| host.former.is_empty() && self.store.node(host.id).is_some())
    }

    fn back_up(&mut self) {
        // The simulation has no cluster epoch, whose change abandons a move in a restored store.
        let is_idle = self.store.busy_volumes().next().is_none();
        if is_idle && self.is_whole() && (self.backup.is_none() || self.rng.chance(30)) {
            self.ledger.log("backup".to_owned());
            let ids = self.hosts.iter().map(|host| host.id).collect();
            self.backup = Some(Backup(self.store.snapshot(), ids));
        }
    }

    fn restore(&mut self) {
        let Some(Backup(snapshot, ids)) = self.backup.clone() else { return };
        self.ledger.log("restore".to_owned());
        self.store = Store::restore(snapshot).expect("the backup should be readable");
        self.control = Control::new(&self.store);
        self.ledger.observe_restore(&self.store);
        self.needs_repair = true;
        let present: Vec<NodeId> = self.hosts.iter().map(|host| host.id).collect();
        self.change(|store, context, changes| {
            volume::mark_restored(store, context, changes);
            for node in store.nodes().filter(|node| !present.contains(&node.id)) {
                changes.observe(
                    node.id,
                    Observation::Status(Box::new(node::marked_down(node, context.now).status)),
                );
            }
            Some(())
        });
        for (host, id) in self.hosts.iter_mut().zip(ids) {
            host.former = Vec::from_iter((host.id != id).then_some(id));
        }
    }

    /// Adopts the copy on `host`, or resets the volume.
    fn choose_copy(&mut self, name: &str, host: Option<usize>) {
        let host = host.map(|host| &self.hosts[host]);
        let (id, copy) = (host.map(|host| host.id), host.and_then(|host| host.disk.get(name)));
        let inode = copy.map(|(directory, _)| directory.inode);
        // The operator inspects a copy before adopting it.
        if host.is_some_and(|host| !host.is_connected || inode.is_none()) {
            return;
        }
        let is_accepted = self.change(|store, context, changes| match id {
            Some(id) => volume::adopt(store, name, store.node(id)?, context, changes).ok(),
            None => volume::reset(store, name, context, changes).ok(),
        });
        if !is_accepted {
            return;
        }
        self.ledger.decide(name, inode);
        let is_known = self.is_whole() && self.store.unreported_node().is_none();
        if !is_known || self.hosts.iter().any(|host| !host.is_connected) {
            self.backup = None;
        }
        for host in self.hosts.iter_mut().filter(|host| host.is_connected) {
            host.receive(&self.store);
        }
    }

    fn lose_volume(&mut self, host: usize, name: &str) {
        // Nothing can remember a volume that is lost before a restored cluster has recorded it.
        let is_recorded =
            self.store.volume_by_name(name).is_some_and(|volume| !volume.is_unwritten());
        if is_recorded && self.hosts[host].disk.remove(name).is_some() {
            self.ledger.log(format!("{host} loses {name}"));
            (self.backup, self.needs_repair) = (None, true);
        }
    }

    /// Ends all faults and brings every host back.
    pub(super) fn heal(&mut self) {
        for host in &mut self.hosts {
            (host.is_connected, host.failure_rate) = (true, 0);
        }
        (0..20).for_each(|_| self.step());
        for host in 0..HOSTS {
            self.reclaim(host);
            // A host that has lost all its volumes cannot be reclaimed.
            for former in std::mem::take(&mut self.hosts[host].former) {
                self.change(|store, context, changes| {
                    node::remove(store, store.node(former)?, true, context, changes).ok()
                });
            }
            self.set_availability(host, NodeAvailability::Active);
        }
    }

    /// Adopts the right copy for each waiting task, or resets the volume if that copy is lost.
    pub(super) fn repair(&mut self) {
        let waiting =
            self.store.tasks().filter(|task| task.is_live() && task.state() < TaskState::Running);
        for name in waiting.map(|task| data_set(task)).collect::<BTreeSet<_>>() {
            let inode = self.ledger.current(&name);
            let host = self.hosts.iter().position(|host| {
                host.disk.get(&name).is_some_and(|(directory, _)| Some(directory.inode) == inode)
            });
            self.choose_copy(&name, host);
        }
    }
}
