//! The alerts about OOM kills: of a service for its tasks, and of a node for its standalone containers.

use shoal_proto::v1::AlertCondition::OomKill;
use shoal_proto::v1::{NodeWarnings, RouteFailure};
use shoal_proto::{Advice, advice};

use super::{Scan, subject};
use crate::alert::next_step;
use crate::ingress::health::Failure;
use crate::rules::oom_kills;
use crate::store::{Node, Service, Task};

impl Scan<'_> {
    pub(super) fn task_oom_kills(&mut self, service: &Service, task: &Task) {
        let text = format!("ran out of memory: the kernel killed {}", describe_victim(task));
        self.report(OomKill, self.service_subject(service), &text, next_step::out_of_memory(task));
    }

    pub(super) fn container_oom_kills(&mut self, node: &Node, warnings: &NodeWarnings) {
        let mut victims = Vec::new();
        let mut is_node_full = false;
        for (name, kills) in &warnings.oom_kills {
            if kills.is_recent(self.now) {
                victims.push(format!("{name} ({})", kills.describe_cause()));
                is_node_full |= !kills.reached_limit;
            }
        }
        if victims.is_empty() {
            return;
        }

        let text = format!("had an OOM kill in container {}", victims.join(", and in "));
        let step = if is_node_full {
            "On that node, find what fills the memory with `ctl stats`."
        } else {
            "On that node, raise the limit with `ctl update --memory SIZE CONTAINER`."
        };
        self.report(OomKill, subject("node", node.id, &node.spec.name), &text, step);
    }
}

/// Returns the next step for a failing route, which names the kill in `task` if that can be the cause.
pub(super) fn route_step(failure: Failure, task: &Task) -> Advice {
    use RouteFailure::{ConnectionRefused, InvalidResponse, ServerErrors, Timeout, WriteErrors};
    let victim = describe_victim(task);
    let step = next_step::out_of_memory(task);
    let kill = advice!("The kernel killed {victim}. {step}", step = step);

    match failure.kind {
        // A killed worker leaves its connections without a response.
        InvalidResponse => kill,
        ConnectionRefused | ServerErrors | Timeout | WriteErrors => {
            advice!("{kill} If that is not enough: {next}", kill = kill, next = failure.next_step)
        }
        _ => failure.next_step,
    }
}

/// Describes what was killed, as in `a process of task web.1 (memory limit 32MiB)`.
fn describe_victim(task: &Task) -> String {
    let kills = oom_kills::of_task(task).unwrap_or_default();
    let part = if kills.caused_exit { "" } else { "a process of " };
    format!("{part}task {}.{} ({})", task.service_name, task.slot, kills.describe_cause())
}
