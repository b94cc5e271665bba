//! Validates and sanitizes node reports before they are stored, so that a malicious node or a wrong
//! clock only affects that node's own tasks.

use std::time::SystemTime;

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{
    Health, PortSpec, Remedy, RemedyKind, RoutedPort, Semantics, TaskState, TaskStatus,
};

pub use crate::node::{ObservedError, check_description, check_name};
use crate::rules::oom_kills;
use crate::store::Task;
use crate::store::text::{MAX_NAME_LEN, MAX_TEXT_LEN, truncate};

/// Maximum number of anonymous volume names stored per task.
const MAX_ANONYMOUS_VOLUMES: usize = 64;
/// Maximum number of routed ports stored per task, and of the other ports that each lists.
const MAX_ROUTED_PORTS: usize = 32;
/// Maximum number of exclusive mounts stored per task.
const MAX_EXCLUSIVE_MOUNTS: usize = 16;
const MAX_CHECK_KEY_LEN: usize = 32;

/// Sanitizes a task status report. Returns `None` if agents may not report that state. Future
/// timestamps are clamped to the manager's clock, so that a node's clock cannot delay timers.
#[must_use]
pub fn sanitize_status(task: &Task, report: TaskStatus, now: SystemTime) -> Option<TaskStatus> {
    let state = TaskState::try_from(report.state).ok()?;
    if state == TaskState::Remove {
        return None;
    }

    let since = report.since.map(|since| match system_time(&since) {
        since if since <= now => timestamp(since),
        _ if task.state() == state => task.status.since.unwrap_or_else(|| timestamp(now)),
        _ => timestamp(now),
    });

    // Accept only the port numbers, and only for ports that the node was meant to assign.
    let node_assigned = task.ports.iter().filter(|port| port.is_node_assigned());
    let picked = node_assigned.zip(report.ports.iter().map(|reported| reported.published_port));
    let picked = picked.filter(|(_, number)| (1..=u32::from(u16::MAX)).contains(number));
    let ports =
        picked.map(|(port, published_port)| PortSpec { published_port, ..port.clone() }).collect();

    let volumes = report.anonymous_volumes.iter().take(MAX_ANONYMOUS_VOLUMES);
    let routed_ports = report.routed_ports.iter().take(MAX_ROUTED_PORTS).map(|port| RoutedPort {
        other_ports: port.other_ports.iter().take(MAX_ROUTED_PORTS).copied().collect(),
        tls_checks: (port.tls_checks.iter().take(MAX_ROUTED_PORTS))
            .map(|(key, failure)| (truncate(key, MAX_CHECK_KEY_LEN), *failure))
            .collect(),
        ..*port
    });

    // A node has no other action to recommend.
    let login =
        report.remedy.as_ref().filter(|remedy| remedy.kind() == RemedyKind::AddRegistryLogin);
    let remedy = login.map(|login| Remedy {
        kind: login.kind,
        name: truncate(&login.name, MAX_NAME_LEN),
        command: truncate(&login.command, MAX_TEXT_LEN),
        command_note: truncate(&login.command_note, MAX_TEXT_LEN),
    });

    let is_compose = task.spec.semantics() == Semantics::Compose;
    Some(TaskStatus {
        since,
        remedy,
        cause: String::new(),
        oom_kills: report.oom_kills.map(|kills| oom_kills::sanitize_task(task, kills, now)),
        routed_ports: routed_ports.collect(),
        health_command: truncate(&report.health_command, MAX_TEXT_LEN),
        message: truncate(&report.message, MAX_TEXT_LEN),
        error: truncate(&report.error, MAX_TEXT_LEN),
        mount_warning: truncate(&report.mount_warning, MAX_TEXT_LEN),
        exclusive_mounts: (report.exclusive_mounts.iter().take(MAX_EXCLUSIVE_MOUNTS))
            .map(|target| truncate(target, MAX_NAME_LEN))
            .collect(),
        awaited_writer: truncate(&report.awaited_writer, MAX_NAME_LEN),
        host_shutdown: report.host_shutdown().into(),
        manual_state: if is_compose { report.manual_state().into() } else { 0 },
        activity: report.activity().into(),
        container_id: truncate(&report.container_id, MAX_TEXT_LEN),
        health: Health::try_from(report.health).unwrap_or(Health::None).into(),
        ports,
        anonymous_volumes: volumes.map(|name| truncate(name, MAX_NAME_LEN)).collect(),
        ..report
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_proto::Timestamp;
    use shoal_proto::v1::PublishMode;

    use super::*;
    use crate::testing::{service, task};

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000)
    }

    fn assigned() -> Task {
        task(1, &service(1, "web", 1), 1)
    }

    fn running(seconds: i64) -> TaskStatus {
        let since = Some(Timestamp { seconds, nanos: -1 });
        let mut status = TaskStatus { since, ..TaskStatus::default() };
        status.set_state(TaskState::Running);
        status
    }

    #[test]
    fn clamps_future_timestamps() {
        for seconds in [i64::MIN, -1, 5, 1_000_000, 1_000_001, i64::MAX] {
            let sanitized = sanitize_status(&assigned(), running(seconds), now()).unwrap();
            let sanitized = sanitized.since.unwrap();
            assert_eq!(sanitized.seconds, seconds.clamp(0, 1_000_000));
            assert_eq!(sanitized.nanos, 0);
        }
    }

    #[test]
    fn repeated_report_from_fast_clock_is_unchanged() {
        let mut task = assigned();
        let mut report = running(i64::MAX);
        report.oom_kills.get_or_insert_default().last_at = report.since;
        task.status = sanitize_status(&task, report.clone(), now()).unwrap();
        assert_eq!(task.status.oom_kills.unwrap().last_time(), now());
        let again = sanitize_status(&task, report, now() + Duration::from_secs(9));
        assert_eq!(again.as_ref(), Some(&task.status));
    }

    #[test]
    fn accepts_only_port_number_from_node() {
        let own =
            PortSpec { mode: PublishMode::Host.into(), target_port: 80, ..PortSpec::default() };
        let task = Task { ports: [own.clone()].into(), ..assigned() };
        let reported =
            PortSpec { published_port: 32_768, host_ip: "x".repeat(9999), ..PortSpec::default() };
        let sanitized =
            sanitize_status(&task, TaskStatus { ports: vec![reported], ..running(5) }, now())
                .unwrap();
        assert_eq!(sanitized.ports, [PortSpec { published_port: 32_768, ..own }]);
    }

    #[test]
    fn rejects_invalid_states_and_bounds_fields() {
        for state in [-1, 1, i32::MAX, TaskState::Remove.into()] {
            let report = TaskStatus { state, ..TaskStatus::default() };
            assert_eq!(sanitize_status(&assigned(), report, now()), None, "{state}");
        }
        let report = TaskStatus {
            health: 77,
            message: "é".repeat(MAX_TEXT_LEN),
            ports: vec![PortSpec::default(); 1000],
            ..running(5)
        };
        let sanitized = sanitize_status(&assigned(), report, now()).unwrap();
        assert_eq!(sanitized.health(), Health::None);
        assert_eq!((sanitized.message.len(), sanitized.ports.len()), (MAX_TEXT_LEN, 0));
    }
}
