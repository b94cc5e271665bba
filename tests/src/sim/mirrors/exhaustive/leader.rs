//! Runs the product's [`mirror::advance`] on a real store, with every answer that its timers and the
//! nodes' heartbeats could give.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ahash::HashMap;
use shoal_core::clock_random::Context;
use shoal_core::mirror::{self, Timer, Timers};
use shoal_core::node;
use shoal_core::store::{Changes, Node, Object, Slot, Store, Volume};
use shoal_proto::v1::{
    ClusterVolume, MirrorCapability, MirrorState, NodeState, VolumeMirror, VolumeState,
};
use shoal_proto::{NodeId, Timestamp};

use super::bounds::{Bounds, Rule};
use super::state::{HOSTS, State, System};
use super::table::{Id, Message};
use crate::sim::mirrors::drbd::{Roles, differs};
use crate::sim::mirrors::{Simulation, managers, node_id};

/// The records and reports of both volumes.
type Input = ([Id; 2], [[Option<Id>; 2]; 2]);

pub(super) struct Leader {
    /// A cluster with a service, its volumes and two nodes that can hold them. It has no tasks.
    store: Store,
    volumes: Vec<Volume>,
    nodes: [NodeId; 2],
    node_ids: [String; 2],
    decisions: HashMap<Input, Arc<[[Id; 2]]>>,
    verdicts: HashMap<Input, Verdict>,
}

/// The leader's decisions and status for a state in which both nodes are up.
#[derive(Clone, Copy)]
pub(super) struct Verdict {
    /// The next records if no timer fires, and if all do.
    pub(super) at_once: [Id; 2],
    pub(super) after_timers: [Id; 2],
    pub(super) is_protected: bool,
    pub(super) asks: bool,
}

/// Gives the scripted answers, and then `default`.
struct Script {
    answers: Vec<bool>,
    asked: usize,
    default: bool,
}

impl Script {
    fn always(default: bool) -> Self {
        Self { answers: Vec::new(), asked: 0, default }
    }

    /// Prepares the next sequence of answers. Returns `false` once all have been given.
    fn advance(&mut self) -> bool {
        self.asked = 0;
        let Some(last) = self.answers.iter().rposition(|has_fired| !has_fired) else {
            return false;
        };
        self.answers.truncate(last);
        self.answers.push(true);
        true
    }
}

impl Timers for Script {
    fn exceeds(&mut self, _: &VolumeMirror, _: Timer, limit: Duration) -> bool {
        if limit.is_zero() {
            return true;
        }
        if self.asked == self.answers.len() {
            self.answers.push(self.default);
        }
        self.asked += 1;
        self.answers[self.asked - 1]
    }

    /// These times only schedule verifications, and replacements by a third node.
    fn is_older(&mut self, _: &Timestamp, _: Duration, _: SystemTime) -> bool {
        false
    }
}

/// Commits the changes of `decide`, at a fixed time and without randomness.
fn change(store: &mut Store, decide: impl FnOnce(&Store, &mut Context<'_>, &mut Changes)) {
    let mut changes = Changes::default();
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    decide(store, &mut Context { now, random: &mut || 1 }, &mut changes);
    if !changes.is_empty() {
        store.apply(store.version() + 1, changes.into_vec()).expect("no change should conflict");
    }
}

impl Leader {
    pub(super) fn new(volume_count: usize) -> Self {
        let sim = Simulation::protected(volume_count as u64 - 1);
        let nodes = <[usize; 2]>::from(sim.roles()).map(node_id);
        let mut store = sim.store;
        change(&mut store, |store, context, changes| {
            store.tasks().for_each(|task| changes.delete(&Object::Task(task.clone())));
            for old in store.nodes().filter(|node| !nodes.contains(&node.id)) {
                let mut new = Node::clone(old);
                new.status.mirror_capability =
                    Some(MirrorCapability { missing: "DRBD".to_owned() });
                node::record_changes(old, new, context, changes);
            }
        });

        let volumes = sim.resources.iter().filter_map(|own| store.volume_by_name(own.name));
        Self {
            volumes: volumes.map(|volume| Volume::clone(volume)).collect(),
            store,
            nodes,
            node_ids: nodes.map(|id| id.to_string()),
            decisions: HashMap::default(),
            verdicts: HashMap::default(),
        }
    }

    pub(super) fn node_id(&self, host: usize) -> &str {
        &self.node_ids[host]
    }

    pub(super) fn roles<'a>(&self, record: &'a ClusterVolume) -> Roles<'a> {
        let mirror = record.mirror.as_ref().expect("the record should have a mirror");
        let primary = usize::from(record.node_id == self.node_ids[1]);
        Roles { mirror, primary, standby: mirror.standby.is_some().then_some(1 - primary) }
    }

    /// Returns the record with which a volume is created.
    pub(super) fn first_record(&self, index: usize, bounds: &Bounds) -> ClusterVolume {
        let mut volume = self.volumes[index].clone();
        volume.mirror = volume.mirror.map(|VolumeMirror { id, size_bytes, .. }| VolumeMirror {
            id,
            size_bytes,
            state: MirrorState::Standalone.into(),
            epoch: 1,
            ..VolumeMirror::default()
        });
        to_record(&volume, bounds)
    }

    pub(super) fn volume(&self, record: &ClusterVolume) -> Volume {
        let base = self.volumes.iter().find(|volume| volume.name == record.name);
        let primary = self.roles(record).primary;
        Volume {
            node: Some(self.nodes[primary]),
            node_name: format!("host-{primary}"),
            mirror: record.mirror.clone(),
            mirror_bytes: record.mirror_bytes,
            ..base.expect("the volume should exist").clone()
        }
    }

    pub(super) fn describe(&self, record: &ClusterVolume) -> String {
        managers::describe(&self.volume(record))
    }
}

/// Keeps the fields that a node or a later decision reads. The others only describe the history.
pub(super) fn to_record(volume: &Volume, bounds: &Bounds) -> ClusterVolume {
    let mut mirror = volume.mirror.clone().expect("the volume should have a mirror");
    mirror.reason.clear();
    (mirror.degraded_at, mirror.planned) = (None, false);
    if let Some(standby) = &mut mirror.standby {
        standby.away_since = None;
        standby.node_name.clear();
    }
    if !bounds.has_snapshots() {
        mirror.primary_saved_epoch = 0;
        mirror.standby.iter_mut().for_each(|standby| standby.saved_epoch = 0);
    }
    ClusterVolume {
        name: volume.name.clone(),
        state: VolumeState::Ready.into(),
        node_id: volume.node.map(|id| id.to_string()).unwrap_or_default(),
        mirror: Some(mirror),
        mirror_bytes: volume.mirror_bytes,
        ..ClusterVolume::default()
    }
}

impl System {
    /// Returns every change that one pass of the leader could make to the records.
    pub(super) fn decisions(&mut self, state: &State) -> Arc<[[Id; 2]]> {
        let input = self.input(state);
        if let Some(decisions) = self.leader.decisions.get(&input) {
            return decisions.clone();
        }

        let mut decisions = BTreeSet::new();
        for are_ready in [[true, true], [true, false], [false, true]] {
            let (store, mut script) = (self.store(&input, are_ready), Script::always(false));
            decisions.insert(self.decide(&store, &input, &mut script));
            while script.advance() {
                decisions.insert(self.decide(&store, &input, &mut script));
            }
        }
        decisions.remove(&input.0);
        let decisions: Arc<[_]> = decisions.into_iter().collect();
        self.leader.decisions.insert(input, decisions.clone());
        decisions
    }

    pub(super) fn verdict(&mut self, state: &State) -> Verdict {
        let input = self.input(state);
        if let Some(verdict) = self.leader.verdicts.get(&input) {
            return *verdict;
        }

        let store = self.store(&input, [true; 2]);
        let mut script = Script::always(false);
        let at_once = self.decide(&store, &input, &mut script);
        let after_timers = match script.asked {
            0 => at_once,
            _ => self.decide(&store, &input, &mut Script::always(true)),
        };
        let is_open = |volume: &Volume| {
            mirror::awaits_adoption(&store, volume) || mirror::awaits_choice(volume)
        };
        let verdict = Verdict {
            at_once,
            after_timers,
            is_protected: store.volumes().all(|volume| mirror::can_switch(&store, volume)),
            asks: store.volumes().any(|volume| is_open(volume)),
        };
        self.leader.verdicts.insert(input, verdict);
        verdict
    }

    fn input(&self, state: &State) -> Input {
        (self.current_records(state), state.volumes.map(|volume| volume.reports))
    }

    fn store(&self, (records, reports): &Input, are_ready: [bool; 2]) -> Store {
        let records = &records[..self.bounds.volumes];
        let mut store = self.leader.store.clone();
        change(&mut store, |store, context, changes| {
            for record in records {
                changes.update(context, self.falsified_volume(*record));
            }

            for host in HOSTS {
                let old = store.node(self.leader.nodes[host]).expect("the node should exist");
                let mut new = Node::clone(old);
                new.status.set_state(if are_ready[host] {
                    NodeState::Ready
                } else {
                    NodeState::Down
                });
                new.status.mirrors.clear();
                for (record, reports) in records.iter().zip(reports) {
                    let Some(report) = reports[host] else { continue };
                    let (mirror, mut report) =
                        (self.roles(*record).mirror, self.reports[report].0.clone());
                    self.bounds.removed.inspect(|rule| rule.falsify_report(&mut report, mirror));
                    new.status.mirrors.insert(mirror.id.clone(), report);
                }
                node::record_changes(old, new, context, changes);
            }
        });
        store
    }

    fn falsified_volume(&self, record: Id) -> Volume {
        let record = &self.records[record];
        let mut volume = self.leader.volume(record);
        let is_split = || volume.node != self.leader.volumes[0].node;
        match (self.bounds.removed, &mut volume.mirror.clone()) {
            (Some(Rule::NoRepair), Some(mirror)) if differs(mirror) => {
                mirror.trusted_node_id.clone_from(&record.node_id);
                volume.mirror = Some(mirror.clone());
            }
            // Volumes of different slots do not belong together.
            (Some(Rule::Gathering), _) => volume.slot = Some(Slot(1 + u64::from(is_split()))),
            _ => {}
        }
        volume
    }

    fn decide(&mut self, store: &Store, (records, _): &Input, script: &mut Script) -> [Id; 2] {
        let mut store = store.clone();
        let version = store.version();
        change(&mut store, |store, context, changes| {
            mirror::advance(store, script, context, changes)
        });
        if store.version() == version {
            return *records;
        }

        records.map(|record| {
            let volume = store.volume_by_name(&self.records[record].name);
            self.records
                .id(Message(to_record(volume.expect("the volume should exist"), &self.bounds)))
        })
    }
}
