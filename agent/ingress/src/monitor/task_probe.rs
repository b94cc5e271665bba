//! Finds out whether this node reaches any routed task.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Targets;

/// Leaves time for one retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_PARALLEL_PROBES: usize = 64;

pub(crate) struct TaskProbe {
    targets: watch::Receiver<Targets>,
    /// The task that answered last. While it answers, no other task is probed.
    reachable: Option<(IpAddr, u16)>,
}

impl TaskProbe {
    pub(crate) fn new(targets: watch::Receiver<Targets>) -> Self {
        Self { targets, reachable: None }
    }

    /// Waits until a route has a task.
    pub(crate) async fn wait_for_tasks(&mut self) {
        // The sender outlives the probe.
        let _ = self.targets.wait_for(|targets| !targets.routes.is_empty()).await;
    }

    /// Returns whether there are tasks and none of them answers.
    pub(crate) async fn are_all_unreachable(&mut self) -> bool {
        let tasks = self.tasks();
        let last = Vec::from_iter(self.reachable.take().filter(|task| tasks.contains(task)));
        for batch in last.chunks(1).chain(tasks.chunks(MAX_PARALLEL_PROBES)) {
            let mut probes: JoinSet<_> = batch.iter().copied().map(probe).collect();
            while let Some(result) = probes.join_next().await {
                if let Ok(Some(task)) = result {
                    self.reachable = Some(task);
                    return false;
                }
            }
        }
        !tasks.is_empty()
    }

    /// Returns each task's address with one of its routed ports.
    fn tasks(&self) -> Vec<(IpAddr, u16)> {
        let mut tasks = BTreeMap::new();
        for target in self.targets.borrow().routes.values() {
            tasks.extend(target.addresses.iter().map(|address| (*address, target.port)));
        }
        tasks.into_iter().collect()
    }
}

/// Returns `task` if it answers. A refusal is an answer, because it is not this node's fault.
async fn probe(task: (IpAddr, u16)) -> Option<(IpAddr, u16)> {
    let error = timeout(CONNECT_TIMEOUT, TcpStream::connect(task)).await.ok()?.err();
    error.is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused).then_some(task)
}
