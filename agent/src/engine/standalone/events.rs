//! Docker-compatible events for this node's containers, volumes and images. As in Docker, they are
//! kept only in memory and are lost when the agent restarts.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{
    ContainerStateInfo, ContainerStatus, Health, HistoryAttribute, HistoryEntry,
    WatchHistoryRequest,
};
use tokio::sync::watch;
use tokio_stream::Stream;

use super::{StandaloneContainer, StandaloneContainers, lock};

/// Maximum number of events kept.
const MAX_EVENTS: usize = 10_000;

type Entries = Pin<Box<dyn Stream<Item = HistoryEntry> + Send>>;

#[derive(Default)]
pub(crate) struct EventLog {
    entries: Mutex<VecDeque<Arc<HistoryEntry>>>,
    /// Sequence number of the latest event.
    newest: watch::Sender<u64>,
}

impl EventLog {
    pub(crate) fn add(
        &self,
        kind: &str,
        action: &str,
        (id, name): (&str, &str),
        attributes: impl IntoIterator<Item = (String, String)>,
    ) {
        let now = SystemTime::now();
        let nanos = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let attributes = attributes.into_iter();
        let attributes = attributes.map(|(name, value)| HistoryAttribute { name, value }).collect();
        let mut entries = lock(&self.entries);
        // Use the time so that numbers keep increasing across agent restarts, because clients
        // resume from their last number.
        let min_number = entries.back().map_or(0, |last| last.number + 1);
        let number = u64::try_from(nanos).unwrap_or(u64::MAX).max(min_number);
        entries.push_back(Arc::new(HistoryEntry {
            number,
            time: Some(timestamp(now)),
            kind: kind.to_owned(),
            action: action.to_owned(),
            id: id.to_owned(),
            name: name.to_owned(),
            attributes,
            author: None,
        }));
        let too_many = entries.len().saturating_sub(MAX_EVENTS);
        entries.drain(..too_many);
        drop(entries);
        self.newest.send_replace(number);
    }

    fn after(&self, number: u64) -> Vec<Arc<HistoryEntry>> {
        lock(&self.entries).iter().filter(|entry| entry.number > number).cloned().collect()
    }

    /// Streams matching events until the request's `until` time, if any.
    pub(crate) fn watch(self: Arc<Self>, request: WatchHistoryRequest) -> Entries {
        let since = request.since.as_ref().map(system_time);
        let until = request.until.as_ref().map(system_time);
        let is_wanted = move |entry: &HistoryEntry| {
            let time = entry.time.as_ref().map_or(UNIX_EPOCH, system_time);
            since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until)
        };
        Box::pin(async_stream::stream! {
            let mut newest = self.newest.subscribe();
            let mut last = match (request.after, since) {
                (0, None) => *newest.borrow(),
                (after, _) => after,
            };
            loop {
                newest.mark_unchanged();
                let left = until.map(|until| until.duration_since(SystemTime::now()));
                for entry in self.after(last) {
                    last = entry.number;
                    if is_wanted(&entry) {
                        yield (*entry).clone();
                    }
                }
                if left.as_ref().is_some_and(Result::is_err) {
                    return;
                }
                let left = left.and_then(Result::ok).unwrap_or_default();
                tokio::select! {
                    // The sender is in `self`.
                    _ = newest.changed() => {}
                    () = tokio::time::sleep(left), if until.is_some() => {}
                }
            }
        })
    }
}

impl StandaloneContainers {
    pub(crate) fn history(&self) -> &Arc<EventLog> {
        &self.shared.history
    }

    /// Records a container event. As in Docker, its labels are included as attributes.
    pub(crate) fn emit_event(
        &self,
        container: &StandaloneContainer,
        action: &str,
        more: &[(&str, String)],
    ) {
        let spec = container.record().config.unwrap_or_default().spec.unwrap_or_default();
        let own = more.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let image = ("image".to_owned(), spec.image);
        let attributes = spec.labels.into_iter().chain([image]).chain(own);
        self.shared.history.add(
            "container",
            action,
            (&container.id, &container.name()),
            attributes,
        );
    }

    /// Records the events for a container's state change.
    pub(super) fn emit_state_events(
        &self,
        container: &StandaloneContainer,
        before: &ContainerStateInfo,
    ) {
        for (action, more) in changes(before, &container.state()) {
            self.emit_event(container, &action, &more);
        }
    }
}

type Change = (String, Vec<(&'static str, String)>);

fn changes(before: &ContainerStateInfo, after: &ContainerStateInfo) -> Vec<Change> {
    use ContainerStatus::{Exited, Paused, Restarting, Running};
    let plain = |action: &str| (action.to_owned(), Vec::new());
    let mut changes = match (before.status(), after.status()) {
        (Running, Paused) => vec![plain("pause")],
        (Paused, Running) => vec![plain("unpause")],
        (Running | Paused, Exited | Restarting) => {
            let died = ("die".to_owned(), vec![("exitCode", after.exit_code.to_string())]);
            let killed = after.oom_killed.then(|| plain("oom"));
            killed.into_iter().chain([died]).collect()
        }
        (before, Running) if before != Running => vec![plain("start")],
        _ => Vec::new(),
    };
    // An exit emits no separate health event.
    let has_exited = matches!(after.status(), Exited | Restarting);
    if before.health() != after.health() && !has_exited {
        match after.health() {
            Health::Healthy => changes.push(plain("health_status: healthy")),
            Health::Unhealthy => changes.push(plain("health_status: unhealthy")),
            Health::None | Health::Starting => {}
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt;

    use super::*;

    #[test]
    fn state_changes_emit_docker_events() {
        let state = |status: ContainerStatus| {
            let mut state = ContainerStateInfo { exit_code: 3, ..ContainerStateInfo::default() };
            state.set_status(status);
            state
        };
        use ContainerStatus::{Created, Exited, Paused, Restarting, Running};
        for (before, after, expected) in [
            (Created, Running, "start"),
            (Restarting, Running, "start"),
            (Running, Running, ""),
            (Running, Paused, "pause"),
            (Paused, Running, "unpause"),
            (Running, Exited, "die"),
            (Running, Restarting, "die"),
            (Restarting, Exited, ""),
            (Created, Created, ""),
        ] {
            let changes = changes(&state(before), &state(after));
            let actions: Vec<&str> = changes.iter().map(|(action, _)| action.as_str()).collect();
            assert_eq!(actions.join(" "), expected, "{before:?} {after:?}");
        }
        let with = |status, health: Health| {
            let mut state = state(status);
            state.set_health(health);
            state
        };
        let healthy = with(Running, Health::Healthy);
        for (after, expected) in [
            (with(Running, Health::Unhealthy), "health_status: unhealthy"),
            (with(Exited, Health::Unhealthy), "die"),
        ] {
            let changes = changes(&healthy, &after);
            assert_eq!(changes.iter().map(|(action, _)| action).collect::<Vec<_>>(), [expected]);
        }
        let killed = ContainerStateInfo { oom_killed: true, ..state(Exited) };
        let changes = changes(&state(Running), &killed);
        assert_eq!(changes[0].0, "oom");
        assert_eq!(changes[1].1, [("exitCode", "3".to_owned())]);
    }

    #[tokio::test]
    async fn resumes_after_last_event() {
        let history = Arc::new(EventLog::default());
        let add = |name: &str| history.add("volume", "create", (name, name), []);
        add("a");
        let watch = |since: bool, after| {
            let now = Some(timestamp(SystemTime::now()));
            let since = since.then(|| timestamp(UNIX_EPOCH));
            let request = WatchHistoryRequest { since, until: now, after };
            Arc::clone(&history).watch(request).collect::<Vec<_>>()
        };
        let first = watch(true, 0).await;
        assert_eq!(first.len(), 1);
        add("b");
        let next = watch(true, first[0].number).await;
        assert_eq!(next.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["b"]);
        assert!(watch(false, 0).await.is_empty(), "past events are omitted without since");
        let request = WatchHistoryRequest::default();
        let mut live = Arc::clone(&history).watch(request);
        let (received, ()) = tokio::join!(live.next(), async { add("c") });
        assert_eq!(received.unwrap().name, "c");
    }
}
