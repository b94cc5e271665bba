//! Single containers: what people make with `run` and `create` on this node. Each has a record on
//! disk, which an agent that starts anew goes on from, and while it runs a keeper, which sees its
//! end and brings it back where its restart policy says so.

mod attachment;
mod connect;
mod create;
mod events;
mod exit;
mod lookup;
mod manager_sync;
mod name;
mod network;
mod payloads;
mod persist;
mod remove;
mod start;
mod stop;
mod store;
mod supervisor;
mod update;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus};
use tokio::sync::watch;

pub(crate) use attachment::{Attached, networks};
pub(crate) use events::History;
use exit::{Requests, Run};
pub(crate) use lookup::Target;
pub(crate) use network::{port_warning, shown_ports};
use store::Store;

use crate::cluster::role::OwnRole;
use crate::engine::container::UnknownMode;
use crate::engine::node::{Node, Records};
use crate::host::opaque_arc::Handle;

/// A refusal, in the terms of gRPC's codes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SingleError {
    #[error("no such container: {0}")]
    Missing(String),
    #[error("{message}")]
    ImageNotFound { name: String, message: String },
    #[error("{message}")]
    NameInUse { name: String, message: String },
    #[error("container {0} is not running")]
    NotRunning(String),
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Mode(#[from] UnknownMode),
    #[error("{0}")]
    Conflict(String),
    #[error("{0}")]
    Failed(String),
}

/// All single containers of the node. Clones share them.
#[derive(Clone)]
pub(crate) struct Singles {
    shared: Handle<Shared>,
}

struct Shared {
    node: Node,
    /// The manager here, if there is one.
    role: OwnRole,
    store: Store,
    list: Mutex<BTreeMap<String, Arc<Single>>>,
    /// Ids of those whose records can't be read.
    lost: Vec<String>,
    /// One at a time makes, renames or removes: names are unique.
    naming: tokio::sync::Mutex<()>,
    /// Addresses of the node's own network that commands of builds have, by their containers.
    lent: Mutex<BTreeMap<String, Ipv4Addr>>,
    /// Ids of those that are being made: the managers may know them already.
    being_made: Mutex<BTreeSet<String>>,
    /// What the managers are to know has changed.
    placing: tokio::sync::Notify,
    /// The last that were removed, by id and name, with their exit codes.
    removed: Mutex<VecDeque<(String, String, i32)>>,
    history: Arc<History>,
}

/// One of them.
pub(crate) struct Single {
    pub(crate) id: String,
    record: Mutex<ContainerRecord>,
    /// Held while its record is brought to the disk; set once that is gone for good.
    is_forgotten: Mutex<bool>,
    /// Held while it is written for good, so that the newest is the last; set when that was not done in full.
    is_behind: Mutex<bool>,
    /// Tells those who wait of each change of its state.
    changed: watch::Sender<u64>,
    /// Held while it is being started, stopped or removed.
    busy: tokio::sync::Mutex<()>,
    /// Held while its networks or limits change, and while its policy starts it: that start may hang, and keeps no stop waiting.
    settings: tokio::sync::Mutex<()>,
    /// The newest.
    run: Mutex<Arc<Run>>,
    requests: Requests,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Single {
    fn new(record: ContainerRecord) -> Arc<Self> {
        Arc::new(Self {
            id: record.id.clone(),
            record: Mutex::new(record),
            is_forgotten: Mutex::new(false),
            is_behind: Mutex::default(),
            changed: watch::Sender::new(0),
            busy: tokio::sync::Mutex::default(),
            settings: tokio::sync::Mutex::default(),
            run: Mutex::default(),
            requests: Requests::default(),
        })
    }

    pub(crate) fn record(&self) -> ContainerRecord {
        lock(&self.record).clone()
    }

    pub(crate) fn state(&self) -> ContainerStateInfo {
        lock(&self.record).state.clone().unwrap_or_default()
    }

    /// Whether it is being started or stopped.
    fn is_on_its_way(&self) -> bool {
        let record = lock(&self.record);
        record.restarting || record.stopping.is_some()
    }

    pub(crate) fn name(&self) -> String {
        lock(&self.record).config.as_ref().map(|config| config.name.clone()).unwrap_or_default()
    }

    /// It runs, or is between two runs.
    pub(crate) fn is_up(&self) -> bool {
        use ContainerStatus::{Paused, Restarting, Running};
        matches!(self.state().status(), Running | Paused | Restarting)
    }

    /// It is up, or about to be: it is restarted, or an agent has begun to start it and has not come to record that.
    pub(crate) fn may_run(&self) -> bool {
        self.is_up() || lock(&self.record).restarting
    }

    /// No start of any kind, no stop and no removal is under way for as long as these are held.
    pub(crate) async fn between_starts(&self) -> [tokio::sync::MutexGuard<'_, ()>; 2] {
        [self.settings.lock().await, self.busy.lock().await]
    }

    fn run(&self) -> Arc<Run> {
        lock(&self.run).clone()
    }

    /// Waits until its state is as wanted, and returns that: the next may be another.
    pub(crate) async fn until(
        &self,
        done: impl Fn(&ContainerStateInfo) -> bool,
    ) -> ContainerStateInfo {
        let mut changes = self.changed.subscribe();
        loop {
            changes.mark_unchanged();
            let state = self.state();
            if done(&state) {
                return state;
            }
            // The sender is this container's own: it is there as long as `self` is.
            let _ = changes.changed().await;
        }
    }
}

impl Singles {
    /// Reads what an agent before this one has left.
    pub(crate) fn open(node: Node, role: OwnRole) -> std::io::Result<Self> {
        let spare = node.run_dir.join("records/containers");
        let has_booted = !spare.exists();
        let newest = Records::open(node.data_dir.join("containers"), spare)?;
        let made = node.data_dir.join("containers/made");
        let made = Records::open(made, node.run_dir.join("records/made"))?;
        let store = Store::new(newest, made);
        if has_booted {
            store.give_up_starts()?;
        }
        let loaded = store.load()?;
        let list = loaded.records.into_iter().map(|mut record| {
            // Its run was over, and this agent takes away what is left of it.
            record.state = record.ended.take().or(record.state);
            (record.id.clone(), Single::new(record))
        });
        let list: BTreeMap<String, Arc<Single>> = list.collect();
        for single in list.values().filter(|single| single.may_run()) {
            node.ports.keep(&single.id, single.record().ports);
        }
        let shared = Shared {
            node,
            role,
            store,
            list: Mutex::new(list),
            lost: loaded.lost,
            naming: tokio::sync::Mutex::default(),
            lent: Mutex::default(),
            being_made: Mutex::default(),
            placing: tokio::sync::Notify::new(),
            removed: Mutex::default(),
            history: Arc::default(),
        };
        Ok(Self { shared: Handle::new(shared) })
    }

    pub(crate) fn node(&self) -> &Node {
        &self.shared.node
    }

    pub(crate) fn all(&self) -> Vec<Arc<Single>> {
        lock(&self.shared.list).values().cloned().collect()
    }

    /// The ids of all that have anything on the node.
    pub(crate) fn ids(&self) -> Vec<String> {
        let all = self.all().into_iter().map(|single| single.id.clone());
        all.chain(self.shared.lost.iter().cloned()).collect()
    }

    /// The ids of those that may have a run.
    pub(crate) fn ids_of_runs(&self) -> Vec<String> {
        let all = self.all().into_iter().filter(|single| single.may_run());
        all.map(|single| single.id.clone()).chain(self.shared.lost.iter().cloned()).collect()
    }

    /// Whether any of them may still run.
    pub(crate) fn is_idle(&self) -> bool {
        self.all().iter().all(|single| !single.is_up())
    }

    /// The one of that name or id.
    pub(crate) fn called(&self, text: &str) -> Option<Arc<Single>> {
        let text = text.trim_start_matches('/');
        self.all().into_iter().find(|one| one.id == text || one.name() == text)
    }

    /// The one that a name, an id or the unique beginning of an id means.
    pub(crate) fn find(&self, text: &str) -> Result<Arc<Single>, SingleError> {
        if let Some(found) = self.called(text) {
            return Ok(found);
        }
        let text = text.trim_start_matches('/');
        let all = self.all();
        let mut matching = all.iter().filter(|one| !text.is_empty() && one.id.starts_with(text));
        match (matching.next(), matching.next()) {
            (Some(found), None) => Ok(found.clone()),
            (Some(_), Some(_)) => Err(SingleError::Invalid(format!(
                "{text:?} is the beginning of several containers' ids; give more of it"
            ))),
            (None, _) => Err(SingleError::Missing(text.to_owned())),
        }
    }

    /// Changes its record, keeps that on disk, and tells those who wait.
    fn change(&self, single: &Single, change: impl FnOnce(&mut ContainerRecord)) {
        change(&mut lock(&single.record));
        {
            let is_forgotten = lock(&single.is_forgotten);
            // The newest, should two change it at once.
            let saved =
                if *is_forgotten { Ok(()) } else { self.shared.store.save(&single.record()) };
            if let Err(error) = saved {
                tracing::warn!(container.id = single.id, %error, "can't keep the container's state");
            }
        }
        single.changed.send_modify(|count| *count += 1);
    }

    fn change_state(&self, single: &Single, change: impl FnOnce(&mut ContainerStateInfo)) {
        self.change_with_state(single, |record| change(record.state.get_or_insert_default()));
    }

    /// The same for what is not in the state alone.
    fn change_with_state(&self, single: &Single, change: impl FnOnce(&mut ContainerRecord)) {
        let state = single.state();
        let before = state.status();
        self.change(single, change);
        self.note_change(single, &state);
        let after = single.state();
        if after.status() != before {
            tracing::info!(
                container.id = single.id,
                container.name = single.name(),
                state.from = before.as_str_name(),
                state.to = after.status().as_str_name(),
                error = after.error,
                "container"
            );
        }
    }
}

fn now() -> Option<shoal_proto::Timestamp> {
    Some(timestamp(SystemTime::now()))
}
