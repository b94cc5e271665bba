//! What nodes say of themselves and of their tasks, judged once before it is written: a node of bad
//! faith, or one with a wrong clock, harms nobody but its own tasks.

use std::time::SystemTime;

use prost::Message;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{Health, NodeDescription, PortSpec, TaskState, TaskStatus};

use crate::store::Task;

/// Bytes of a word for people at the most.
pub(crate) const LONGEST_TEXT: usize = 4096;
/// Bytes of a name or an address at the most.
pub(crate) const LONGEST_NAME: usize = 253;
/// Bytes of all that a node says of itself: some ten thousand volumes.
const LARGEST_DESCRIPTION: usize = 1 << 20;

/// A node says what can't be kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObservedError {
    /// More than any node has.
    #[error(
        "the node says {size} bytes of itself, its volumes among them, and {LARGEST_DESCRIPTION} are kept \
         of each; remove volumes or labels that it does not need"
    )]
    TooMuch {
        /// Bytes of it.
        size: usize,
    },
    /// A name or an address of another form.
    #[error("{what} of a node has up to {LONGEST_NAME} bytes, all of which can be printed")]
    Name {
        /// Which of both.
        what: &'static str,
    },
}

/// A report of a task as it is kept; none when it says nothing that an agent can say. Times are of the
/// past by the manager's clock: what waits for a time after them would else wait for the node's.
#[must_use]
pub fn status(task: &Task, report: TaskStatus, now: SystemTime) -> Option<TaskStatus> {
    let state = TaskState::try_from(report.state).ok()?;
    if state == TaskState::Remove {
        return None;
    }
    let since = report.since.map(|since| match system_time(&since) {
        since if since <= now => timestamp(since),
        _ if task.state() == state => task.status.since.unwrap_or_else(|| timestamp(now)),
        _ => timestamp(now),
    });
    // Each is for one of those that the node was to pick a number for, and that number is all that it says.
    let left = task.ports.iter().filter(|port| port.is_left_to_node());
    let picked = left.zip(report.ports.iter().map(|said| said.published_port));
    let picked = picked.filter(|(_, number)| (1..=u32::from(u16::MAX)).contains(number));
    let ports =
        picked.map(|(own, published_port)| PortSpec { published_port, ..own.clone() }).collect();
    Some(TaskStatus {
        since,
        message: cut(&report.message, LONGEST_TEXT),
        error: cut(&report.error, LONGEST_TEXT),
        activity: report.activity().into(),
        container_id: cut(&report.container_id, LONGEST_TEXT),
        health: Health::try_from(report.health).unwrap_or(Health::None).into(),
        ports,
        ..report
    })
}

/// Whether a task is further by that report, or otherwise than before. States only go up, and the last one stays.
#[must_use]
pub fn is_news(known: &TaskStatus, said: &TaskStatus) -> bool {
    said.state() >= known.state() && !known.state().is_terminal() && said != known
}

/// Whether a node's description may be kept.
///
/// # Errors
/// It is too large, or has what can't be printed where people read it.
pub fn check_description(description: &NodeDescription) -> Result<(), ObservedError> {
    check_name("the version of the agent", &description.agent_version)?;
    check_name("the version of the kernel", &description.kernel_version)?;
    check_name("the operating system", &description.operating_system)?;
    match description.encoded_len() {
        size if size > LARGEST_DESCRIPTION => Err(ObservedError::TooMuch { size }),
        _ => Ok(()),
    }
}

/// Whether a node's name or address may be kept; an empty one says nothing.
///
/// # Errors
/// It is too long, or has what can't be printed.
pub fn check_name(what: &'static str, name: &str) -> Result<(), ObservedError> {
    match name.len() > LONGEST_NAME || name.contains(char::is_control) {
        true => Err(ObservedError::Name { what }),
        false => Ok(()),
    }
}

/// So many bytes of it at the most; as a copy, for a text that is cut short keeps all of its room.
pub(crate) fn cut(text: &str, most: usize) -> String {
    let end = (0..=most.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].to_owned()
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
    fn a_node_says_nothing_of_its_version_that_a_terminal_acts_on() {
        let agent_version = "\u{1b}[2J".to_owned();
        assert!(
            check_description(&NodeDescription { agent_version, ..Default::default() }).is_err()
        );
    }

    #[test]
    fn a_text_that_is_cut_takes_no_more_room_than_it_has() {
        let text = cut(&"ä".repeat(1000), 5);
        assert_eq!((text.as_str(), text.capacity()), ("ää", 4));
    }

    #[test]
    fn no_report_is_of_the_future() {
        for seconds in [i64::MIN, -1, 5, 1_000_000, 1_000_001, i64::MAX] {
            let kept = status(&assigned(), running(seconds), now()).unwrap();
            let kept = kept.since.unwrap();
            assert_eq!(kept.seconds, seconds.clamp(0, 1_000_000));
            assert_eq!(kept.nanos, 0);
        }
    }

    #[test]
    fn a_clock_that_is_ahead_makes_no_news_of_what_is_known() {
        let mut task = assigned();
        task.status = status(&task, running(i64::MAX), now()).unwrap();
        let again = status(&task, running(i64::MAX), now() + Duration::from_secs(9));
        assert_eq!(again.as_ref(), Some(&task.status));
    }

    #[test]
    fn of_a_port_the_node_says_the_number_alone() {
        let own =
            PortSpec { mode: PublishMode::Host.into(), target_port: 80, ..PortSpec::default() };
        let task = Task { ports: [own.clone()].into(), ..assigned() };
        let said =
            PortSpec { published_port: 32_768, host_ip: "x".repeat(9999), ..PortSpec::default() };
        let kept = status(&task, TaskStatus { ports: vec![said], ..running(5) }, now()).unwrap();
        assert_eq!(kept.ports, [PortSpec { published_port: 32_768, ..own }]);
    }

    #[test]
    fn a_report_holds_what_an_agent_can_say() {
        for state in [-1, 1, i32::MAX, TaskState::Remove.into()] {
            let report = TaskStatus { state, ..TaskStatus::default() };
            assert_eq!(status(&assigned(), report, now()), None, "{state}");
        }
        let report = TaskStatus {
            health: 77,
            message: "é".repeat(LONGEST_TEXT),
            ports: vec![PortSpec::default(); 1000],
            ..running(5)
        };
        let kept = status(&assigned(), report, now()).unwrap();
        assert_eq!(kept.health(), Health::None);
        assert_eq!((kept.message.len(), kept.ports.len()), (LONGEST_TEXT, 0));
    }
}
