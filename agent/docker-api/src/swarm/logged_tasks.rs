//! Remembers the tasks that recently appeared in logs.
//!
//! `docker service logs` inspects the task of each line on another connection, and stops if the
//! task does not exist. In Shoal, a log outlives its task.

use std::collections::BTreeMap;

use shoal_lock::Mutex;
use shoal_proto::v1::{LogSource, Task, TaskState, TaskStatus};

/// Number of tasks per generation, which exceeds the lines that a socket can buffer.
const MAX_TASKS: usize = 8192;

struct Origin {
    service_id: String,
    node_id: String,
    slot: u64,
}

/// The current and the previous generation, by task ID. Every socket's role may list all tasks.
static TASKS: Mutex<[BTreeMap<String, Origin>; 2]> = Mutex::new([BTreeMap::new(), BTreeMap::new()]);

pub(super) fn remember(service_id: &str, source: &LogSource) {
    let [current, previous] = &mut *TASKS.lock();
    if current.contains_key(&source.task_id) {
        return;
    }
    if current.len() >= MAX_TASKS {
        *previous = std::mem::take(current);
    }
    let origin = Origin {
        service_id: service_id.to_owned(),
        node_id: source.node_id.clone(),
        slot: source.slot,
    };
    current.insert(source.task_id.clone(), origin);
}

/// Returns what is known about a task that the cluster has removed.
pub(super) fn find(id: &str) -> Option<Task> {
    let tasks = TASKS.lock();
    let origin = tasks.iter().find_map(|generation| generation.get(id))?;
    Some(Task {
        id: id.to_owned(),
        service_id: origin.service_id.clone(),
        node_id: origin.node_id.clone(),
        slot: origin.slot,
        desired_state: TaskState::Remove.into(),
        status: Some(TaskStatus { state: TaskState::Remove.into(), ..TaskStatus::default() }),
        ..Task::default()
    })
}
