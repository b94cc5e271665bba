//! The operator's commands.

use std::num::NonZeroU64;

use shoal_core::node::{self, NodeUpdate};
use shoal_core::rules::encryption;
use shoal_core::store::{Changes, Cluster, Meta, Node, Store, Volume};
use shoal_core::volume::VolumeError;
use shoal_core::{deploy, mirror, volume, volume_operation};
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ClusterState, ContainerSpec, EncryptionMode, Mount, MountType, MoveVolumeRequest,
    NodeAvailability, NodeDescription, NodeRole, NodeSpec, NodeStatus, ReplicatedMode, ServiceMode,
    ServiceSpec, StackService, StackSpec, StackVolume, StoreSnapshot, TaskSpec, VolumeState,
    WireguardKind,
};

use super::managers::Leader;
use super::{HOSTS, Simulation, node_id};

const GIB: u64 = 1 << 30;

/// Returns a stack with one service that mounts all the volumes.
fn stack(names: &[&str]) -> StackSpec {
    let mounts = names.iter().map(|&name| Mount {
        r#type: MountType::Volume.into(),
        source: name.to_owned(),
        target: format!("/{name}"),
        ..Mount::default()
    });
    let volumes = names.iter().map(|&name| StackVolume {
        key: name.to_owned(),
        name: name.to_owned(),
        mirror_bytes: GIB,
        ..StackVolume::default()
    });
    let container =
        ContainerSpec { image: "db:1".to_owned(), mounts: mounts.collect(), ..Default::default() };
    let spec = Some(ServiceSpec {
        name: "app_db".to_owned(),
        task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
        mode: Some(ServiceMode { mode: Some(Mode::Replicated(ReplicatedMode { replicas: 1 })) }),
        ..ServiceSpec::default()
    });
    let services = vec![StackService { name: "db".to_owned(), spec, replicas_omitted: None }];
    StackSpec { name: "app".to_owned(), services, volumes: volumes.collect(), ..Default::default() }
}

fn joined_node(host: usize) -> Node {
    let raft_id = NonZeroU64::new(host as u64 + 1);
    let mut spec = NodeSpec { name: format!("host-{host}"), ..NodeSpec::default() };
    spec.set_role(NodeRole::Manager);
    let mut description = NodeDescription { protocol: PROTOCOL_VERSION, ..Default::default() };
    description.set_wireguard(WireguardKind::Kernel);
    let (meta, status) = (Meta::default(), NodeStatus::default());
    let overlay_address = Some(super::drbd::overlay_address(host));
    Node { id: node_id(host), meta, spec, description, status, raft_id, overlay_address }
}

impl Simulation {
    pub(super) fn create_cluster(&mut self) {
        self.change(|_, context, changes| {
            let encryption = Some(encryption::new_setting(EncryptionMode::On, 1));
            let state =
                ClusterState { protocol: PROTOCOL_VERSION, encryption, ..Default::default() };
            changes.create(context, Cluster { meta: Meta::default(), state });
            (0..HOSTS).for_each(|host| changes.create(context, joined_node(host)));
        });
    }

    pub(super) fn deploy(&mut self, names: &[&str]) {
        self.change(|store, context, changes| {
            deploy::deploy_stack(store, stack(names), true, context, changes)
                .expect("the stack should be valid");
        });
    }

    pub(super) fn set_availability(&mut self, host: usize, availability: NodeAvailability) {
        self.world.log(format_args!("operator: host-{host} becomes {availability:?}"));
        let update = NodeUpdate { availability: Some(availability), ..NodeUpdate::default() };
        self.change(|store, context, changes| {
            let node = store.node(node_id(host)).expect("the node should exist");
            node::update(store, node, &update, context, changes)
                .expect("the update should be valid");
        });
    }

    /// Starts a switch directly, without the steps of a move that need the primary's agent.
    pub(super) fn switch(&mut self) {
        self.edit_volumes("switch", mirror::begin_switch);
    }

    /// Moves the volumes, unless the cluster refuses.
    pub(super) fn move_to(&mut self, host: usize) {
        self.world.log(format_args!("operator: move to host-{host}"));
        let (name, to) = (self.volume().name.clone(), node_id(host).to_string());
        let request = MoveVolumeRequest { name, to, force: true };
        self.change(|store, context, changes| {
            if volume_operation::start_move(store, &request, context, changes).is_err() {
                *changes = Changes::default();
            }
        });
    }

    /// Adopts the copies on `host`, and accepts the loss of the writes that they lack.
    pub(super) fn adopt(&mut self, host: usize) {
        let waiting =
            self.store.volumes().find(|volume| mirror::awaits_adoption(&self.store, volume));
        let name = waiting.map_or(self.resources[0].name, |volume| &volume.name).to_owned();
        self.try_adopt(&name, host).expect("the copy should be usable");
    }

    pub(super) fn try_adopt(&mut self, name: &str, host: usize) -> Result<(), VolumeError> {
        self.world.log(format_args!("operator: adopt the copy of {name} on host-{host}"));
        let mut result = Ok(());
        self.change(|store, context, changes| {
            let node = store.node(node_id(host)).expect("the node should exist");
            result = volume::adopt(store, name, node, context, changes).map(drop);
            if result.is_err() {
                *changes = Changes::default();
            }
        });

        for resource in &mut self.resources {
            let volume = self.store.volume_by_name(resource.name);
            let is_adopted = volume.is_some_and(|volume| volume.state == VolumeState::Adopting);
            if result.is_ok() && is_adopted {
                let blocks = resource.drbd.visible_blocks(host);
                resource.drbd.ledger.accept(&blocks);
                resource.drbd.ledger.last_intact = None;
            }
        }
        result
    }

    pub(super) fn remove_node(&mut self, host: usize) {
        self.world.log(format_args!("operator: remove host-{host}"));
        self.change(|store, context, changes| {
            let node = store.node(node_id(host)).expect("the node should exist");
            node::remove(store, node, true, context, changes).expect("the node should be down");
        });
    }

    /// Grows only the first volume, so that the states within a group differ.
    pub(super) fn grow(&mut self) {
        let name = self.resources[0].name;
        self.edit_volumes("grow", |volume| {
            volume.mirror_bytes += if volume.name == name { GIB } else { 0 }
        });
    }

    pub(super) fn verify(&mut self) {
        self.edit_volumes("verify", mirror::request_verification);
    }

    pub(super) fn repair_filesystems(&mut self) {
        let now = self.world.clock();
        self.edit_volumes("repair", |volume| mirror::request_filesystem_repair(volume, now));
    }

    /// Chooses the copies on `host` for the repair of the differences that await a choice.
    pub(super) fn choose(&mut self, host: usize) {
        let node = self.store.node(node_id(host)).expect("the node should exist").clone();
        self.edit_volumes(&format!("choose the copies on host-{host}"), |volume| {
            if mirror::awaits_choice(volume) {
                mirror::trust(volume, &node);
            }
        });
        self.resources.iter_mut().for_each(|resource| resource.drbd.ledger.last_intact = None);
    }

    fn edit_volumes(&mut self, command: &str, edit: impl Fn(&mut Volume)) {
        self.world.log(format_args!("operator: {command}"));
        self.change(|store, context, changes| {
            for old in store.volumes() {
                let mut new = (**old).clone();
                edit(&mut new);
                changes.update(context, new);
            }
        });
    }

    pub(super) fn restore(&mut self, backup: StoreSnapshot) {
        self.world.log("operator: restore the cluster");
        self.store = Store::restore(backup).expect("the backup should be readable");
        self.leader = Leader::new(&self.store);
        // No session with the lost managers reaches the new managers.
        self.old_reports.clear();
        self.change(|store, context, changes| {
            let mut cluster = (**store.cluster().expect("the cluster should exist")).clone();
            cluster.state.epoch += 1;
            changes.update(context, cluster);
            volume::mark_restored(store, context, changes);
            node::mark_unknown(store, changes);
        });
    }
}
