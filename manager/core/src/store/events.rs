//! The cluster's event history, including the user behind each change. It is replicated and
//! included in snapshots, but no decision depends on it.
//!
//! Events are kept for one hour, and the latest user changes and failures are kept longer. Each
//! category is capped at [`MAX_ENTRIES`] entries, because every manager holds the history in memory.

mod git_source;
mod kills;
mod oom;
mod service;
mod volume;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use imbl::Vector;
use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    Author, ClusterState, HistoryAttribute, HistoryEntry, PayloadKind, RemovedImage, TaskState,
};

use super::change::Event;
use super::kind::Object;
use super::object::{Network, Node, Payload, Service, Stack, Task, is_implicit};
use super::{Store, Token};
use crate::store::text::truncate;

/// Retention period for events.
const RETENTION: Duration = Duration::from_secs(3600);
/// Maximum number of entries in each category.
const MAX_ENTRIES: usize = 50_000;
/// Number of user changes that are kept regardless of age.
const MIN_USER_ENTRIES: usize = 1000;
/// Retention period for the latest failures. It matches that of past alerts and of logs.
const FAILURE_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Number of task failures, and of incidents, that are kept for [`FAILURE_RETENTION`].
const MAX_OLD_FAILURES: usize = 5000;

/// Event kind of the image events that nodes report.
const IMAGE: &str = "image";

/// Event kind of the audit events, which record API calls.
const API: &str = "api";
/// Action of the audit event for a denied call.
pub const DENIED_ACTION: &str = "denied";
/// Maximum number of audit events of allowed calls, and of denied calls.
const MAX_API_ENTRIES: usize = 10_000;

/// Maximum length of an attribute value in bytes. Kept small because there can be tens of thousands
/// of entries.
const MAX_VALUE_LEN: usize = 256;

/// The time and author of a proposal.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Origin {
    /// Time of the proposal, by the proposer's clock.
    pub time: Timestamp,
    /// The requesting user, or `None` for changes by managers or agents.
    pub author: Option<Author>,
}

/// History entries by category, each in order of increasing number.
#[derive(Debug, Clone, Default)]
pub(super) struct History {
    user: Vector<Arc<HistoryEntry>>,
    others: Vector<Arc<HistoryEntry>>,
    /// See [`is_incident`].
    incidents: Vector<Arc<HistoryEntry>>,
    /// Stored separately so that a crash loop cannot evict the incidents.
    task_failures: Vector<Arc<HistoryEntry>>,
    /// Image events from nodes. Stored separately so that a noisy node cannot evict other events.
    images: Vector<Arc<HistoryEntry>>,
    /// Audit events. Stored separately so that a flood of calls or denials evicts no other events.
    calls: Vector<Arc<HistoryEntry>>,
    denials: Vector<Arc<HistoryEntry>>,
    /// Number of the newest entry.
    last: u64,
}

impl History {
    /// Appends an entry that is already numbered, such as one from a snapshot. Entries must arrive
    /// in order.
    pub(super) fn push(&mut self, entry: HistoryEntry) {
        self.last = entry.number;
        self.queue_for(&entry).push_back(Arc::new(entry));
    }

    /// Returns the queue of the first category that applies to `entry`.
    fn queue_for(&mut self, entry: &HistoryEntry) -> &mut Vector<Arc<HistoryEntry>> {
        if entry.kind == API && entry.action == DENIED_ACTION {
            &mut self.denials
        } else if entry.kind == API {
            &mut self.calls
        } else if entry.author.is_some() {
            &mut self.user
        } else if entry.kind == IMAGE {
            &mut self.images
        } else if is_task_failure(entry) {
            &mut self.task_failures
        } else if is_incident(entry) {
            &mut self.incidents
        } else {
            &mut self.others
        }
    }

    /// Numbers an entry and appends it.
    pub(super) fn add(&mut self, entry: HistoryEntry) {
        self.push(HistoryEntry { number: self.last + 1, ..entry });
    }

    fn expire(&mut self, now: &Timestamp) {
        let now = system_time(now);
        // The newest `min_len` entries are kept for `max_age`, and the rest for `RETENTION`.
        for (queue, min_len, max_age, max_len) in [
            (&mut self.user, MIN_USER_ENTRIES, Duration::MAX, MAX_ENTRIES),
            (&mut self.others, 0, RETENTION, MAX_ENTRIES),
            (&mut self.incidents, MAX_OLD_FAILURES, FAILURE_RETENTION, MAX_ENTRIES),
            (&mut self.task_failures, MAX_OLD_FAILURES, FAILURE_RETENTION, MAX_ENTRIES),
            (&mut self.images, 0, RETENTION, MAX_ENTRIES),
            (&mut self.calls, MIN_USER_ENTRIES, Duration::MAX, MAX_API_ENTRIES),
            (&mut self.denials, MIN_USER_ENTRIES, Duration::MAX, MAX_API_ENTRIES),
        ] {
            while let Some(oldest) = queue.front() {
                let age = oldest.time.as_ref().map_or(Duration::MAX, |time| {
                    now.duration_since(system_time(time)).unwrap_or_default()
                });
                let retention = if queue.len() > min_len { RETENTION } else { max_age };
                // The newest entry stays, because the numbering continues from it after a restore.
                let is_retained = queue.len() <= max_len && age <= retention;
                if oldest.number == self.last || is_retained {
                    break;
                }
                queue.pop_front();
            }
        }
    }

    /// Returns all entries after `number`, in order.
    fn after(&self, number: u64) -> Vec<Arc<HistoryEntry>> {
        let mut entries = Vec::new();
        let Self { user, others, incidents, task_failures, images, calls, denials, last: _ } = self;
        for queue in [user, others, incidents, task_failures, images, calls, denials] {
            let is_after = |entry: &Arc<HistoryEntry>| match entry.number > number {
                true => Ordering::Greater,
                false => Ordering::Less,
            };
            // Nothing compares as equal, so the search returns the index of the first later entry.
            let (Ok(first) | Err(first)) = queue.binary_search_by(is_after);
            entries.extend(queue.skip(first));
        }
        entries.sort_by_key(|entry| entry.number);
        entries
    }
}

fn is_task_failure(entry: &HistoryEntry) -> bool {
    let has_failed = |attribute: &HistoryAttribute| match attribute.name.as_str() {
        "state" => matches!(attribute.value.as_str(), "failed" | "rejected"),
        name => name == HistoryEntry::KILLED_AFTER,
    };
    let is_failure = matches!(entry.action.as_str(), "health_status: unhealthy" | "oom");
    entry.kind == "task" && (is_failure || entry.attributes.iter().any(has_failed))
}

/// Returns whether an automatic event can explain an outage, such as an alert, a node that went
/// down or a rollback.
fn is_incident(entry: &HistoryEntry) -> bool {
    entry.kind != "task" && entry.action != "create"
}

impl Store {
    /// Returns the retained events after entry number `after`, in order. 0 returns all events.
    #[must_use]
    pub fn history(&self, after: u64) -> Vec<Arc<HistoryEntry>> {
        self.history.after(after)
    }

    /// Adds history entries for a commit's events and expires old entries.
    pub fn record_history(&mut self, origin: &Origin, events: &[Event]) {
        let described = events.iter().filter_map(|event| describe_event(self, event));
        // As in Docker, `oom` precedes the `die` that it causes.
        let oom_kills = events.iter().filter_map(|event| oom::describe(self, event));
        let entries: Vec<_> =
            oom_kills.chain(described).chain(volume::describe(self, events)).collect();
        for EntryBuilder(entry) in entries {
            self.history.add(HistoryEntry {
                time: Some(origin.time),
                author: origin.author.clone(),
                ..entry
            });
        }
        self.history.expire(&origin.time);
    }
}

/// Builds the events for an image removed from a node. As in Docker, there is one `untag` event per
/// tag, followed by `delete`.
pub fn removed_image(
    node: &Node,
    image: &RemovedImage,
    time: Timestamp,
) -> impl Iterator<Item = HistoryEntry> {
    let builder = move |action: &str, name: &str| {
        let (id, name) = (truncate(&image.id, MAX_VALUE_LEN), truncate(name, MAX_VALUE_LEN));
        let EntryBuilder(entry) = EntryBuilder::new(IMAGE, action, id, name)
            .with("node", &node.spec.name)
            .with("reason", truncate(&image.reason, MAX_VALUE_LEN));
        HistoryEntry { time: Some(time), ..entry }
    };
    let untagged = image.untagged.iter().map(move |name| builder("untag", name));
    untagged.chain(image.deleted.then(|| builder("delete", "")))
}

/// Builds an audit event of bounded size. The caller sets its time and author.
pub fn api_event<'a>(
    action: &str,
    name: &str,
    attributes: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> HistoryEntry {
    let builder = EntryBuilder::new(API, action, "", truncate(name, MAX_VALUE_LEN));
    attributes.into_iter().fold(builder, |builder, (name, value)| builder.with(name, value)).0
}

/// Builder for a history entry.
struct EntryBuilder(HistoryEntry);

impl EntryBuilder {
    fn new(kind: &str, action: &str, id: impl ToString, name: impl Into<String>) -> Self {
        Self(HistoryEntry {
            kind: kind.to_owned(),
            action: action.to_owned(),
            id: id.to_string(),
            name: name.into(),
            ..HistoryEntry::default()
        })
    }

    /// Adds an attribute unless its value is empty.
    fn with(mut self, name: &str, value: impl ToString) -> Self {
        let value = truncate(&value.to_string(), MAX_VALUE_LEN);
        if !value.is_empty() {
            self.0.attributes.push(HistoryAttribute { name: name.to_owned(), value });
        }
        self
    }

    /// Adds Docker-style `NAME.old` and `NAME.new` attributes if the values differ.
    fn change(self, name: &str, old: impl ToString, new: impl ToString) -> Self {
        let (old, new) = (old.to_string(), new.to_string());
        if old == new {
            return self;
        }
        self.with(&format!("{name}.old"), old).with(&format!("{name}.new"), new)
    }

    /// Returns `None` if the entry has no attributes, meaning that nothing relevant changed.
    fn if_any(self) -> Option<Self> {
        (!self.0.attributes.is_empty()).then_some(self)
    }
}

fn describe_event(store: &Store, event: &Event) -> Option<EntryBuilder> {
    match event {
        Event::Put { old, new } => match (old, new) {
            (None, Object::Task(new)) => Some(task(store, "create", new)),
            (Some(Object::Task(old)), Object::Task(new)) => {
                kills::add_to(task_changed(store, old, new), store, old, new)
            }
            (old, Object::Service(new)) => service::describe(store, service_of(old.as_ref()), new),
            (old, Object::Node(new)) => node(node_of(old.as_ref()), new),
            (old, Object::Stack(new)) => stack(stack_of(old.as_ref()), new),
            (Some(Object::Certificate(old)), Object::Certificate(new)) => certificate(old, new),
            (None, Object::GitSource(new)) => Some(git_source::whole("create", new)),
            (Some(Object::GitSource(old)), Object::GitSource(new)) => git_source::changed(old, new),
            (None, Object::Alert(new)) => Some(alert("raise", new)),
            (None, Object::Notifier(new)) => {
                Some(EntryBuilder::new("notifier", "create", new.id, &new.name))
            }
            (None, Object::Token(new)) => Some(token("create", new)),
            // Logins, logouts and links have their own audit events.
            (Some(Object::Token(old)), Object::Token(new)) if old.access == new.access => None,
            (Some(_), Object::Token(new)) => Some(token("update", new)),
            (None, Object::Network(new)) if new.node().is_none() => Some(network("create", new)),
            (None, Object::Payload(new)) if emits_events(new.kind()) => {
                let action = if new.number == 1 { "create" } else { "update" };
                Some(payload_entry(action, new).with("version", new.number))
            }
            (Some(Object::Cluster(old)), Object::Cluster(new)) => cluster(&old.state, &new.state),
            _ => None,
        },
        Event::Deleted(object) => match object {
            Object::Node(old) => Some(EntryBuilder::new("node", "remove", old.id, &old.spec.name)),
            Object::GitSource(old) => Some(git_source::whole("remove", old)),
            Object::Alert(old) => Some(alert("resolve", old)),
            Object::Notifier(old) => {
                Some(EntryBuilder::new("notifier", "remove", old.id, &old.name))
            }
            Object::Token(old) => Some(token("remove", old)),
            Object::Network(old) if old.node().is_none() => Some(network("remove", old)),
            // Garbage collection of an old version is not reported.
            Object::Payload(old) if emits_events(old.kind()) => store
                .newest_payload(old.kind(), &old.spec.name)
                .is_none()
                .then(|| payload_entry("remove", old)),
            Object::Task(old) if !old.state().is_terminal() => Some(task(store, "destroy", old)),
            _ => None,
        },
    }
}

fn alert(action: &str, alert: &super::Alert) -> EntryBuilder {
    EntryBuilder::new("alert", action, alert.id, alert.condition.name())
        .with("subject", format!("{} {}", alert.subject.kind, alert.subject.name))
}

fn service_of(object: Option<&Object>) -> Option<&Service> {
    match object {
        Some(Object::Service(service)) => Some(service),
        _ => None,
    }
}

fn node_of(object: Option<&Object>) -> Option<&Node> {
    match object {
        Some(Object::Node(node)) => Some(node),
        _ => None,
    }
}

fn stack_of(object: Option<&Object>) -> Option<&Stack> {
    match object {
        Some(Object::Stack(stack)) => Some(stack),
        _ => None,
    }
}

fn task(store: &Store, action: &str, task: &Task) -> EntryBuilder {
    let node = task.node.and_then(|node| store.node(node));
    let name = format!("{}.{}", task.service_name, task.slot);
    let builder =
        EntryBuilder::new("task", action, task.id, name).with("service", &task.service_name);
    builder.with("node", node.map_or("", |node| &node.spec.name))
}

fn task_changed(store: &Store, old: &Task, new: &Task) -> Option<EntryBuilder> {
    let (old_state, new_state) = (old.state(), new.state());
    if new_state.is_terminal() && !old_state.is_terminal() {
        let builder = task(store, "die", new).with("state", new_state);
        // The attribute names match Docker's.
        let code = new.status.exit_code.map(|code| code.to_string()).unwrap_or_default();
        let reason = match new.status.error.as_str() {
            "" => &new.stop_reason,
            error => error,
        };
        return Some(builder.with("exitCode", code).with("error", reason));
    }

    if new.status.is_stopped_manually() != old.status.is_stopped_manually() {
        let action = if new.status.is_stopped_manually() { "stop" } else { "start" };
        return Some(task(store, action, new));
    }
    if new_state == TaskState::Running && old_state < new_state {
        let health = if new.is_healthy() { "" } else { "unhealthy" };
        return Some(task(store, "start", new).with("health", health));
    }

    let health = new.status.health();
    let is_reported = new_state == TaskState::Running
        && health != old.status.health()
        && health >= shoal_proto::v1::Health::Healthy;
    // The action format matches Docker's.
    is_reported.then(|| task(store, &format!("health_status: {health}"), new))
}

fn node(old: Option<&Node>, new: &Node) -> Option<EntryBuilder> {
    let builder = |action| EntryBuilder::new("node", action, new.id, &new.spec.name);
    let Some(old) = old else { return Some(builder("create").with("role", new.spec.role())) };
    let labels = |node: &Node| {
        let labels: Vec<String> =
            node.spec.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        labels.join(",")
    };
    builder("update")
        .change("state", old.status.state(), new.status.state())
        .change("availability", old.spec.availability(), new.spec.availability())
        .change("role", old.spec.role(), new.spec.role())
        .change("labels", labels(old), labels(new))
        .if_any()
}

fn stack(old: Option<&Stack>, new: &Stack) -> Option<EntryBuilder> {
    let builder = |action| EntryBuilder::new("stack", action, new.id, &new.spec.name);
    match old {
        None => Some(builder("create").with("source", &new.spec.source)),
        Some(old) if new.removing => (!old.removing).then(|| builder("remove")),
        Some(old) if old.revision == new.revision => {
            let [had, has] = [old, new].map(|stack| stack.reserved.names().len());
            builder("update").change("reservations", had, has).if_any()
        }
        Some(_) => {
            Some(builder("update").with("revision", new.revision).with("source", &new.spec.source))
        }
    }
}

/// Reports which parts of the cluster state changed, without their values, which may be secret.
fn cluster(old: &ClusterState, new: &ClusterState) -> Option<EntryBuilder> {
    let root = |state: &ClusterState| state.root.as_ref().map(|root| root.cert_pem.clone());
    let ingress = |state: &ClusterState| {
        let ingress = state.ingress.clone().unwrap_or_default();
        (ingress.settings, ingress.acme, ingress.shared_hosts)
    };
    let domain = |state: &ClusterState| state.ingress.as_ref()?.dashboard.clone();
    let allowed = |state: &ClusterState| state.ingress.clone().unwrap_or_default().dashboard_allow;
    let dns = |state: &ClusterState| state.ingress.clone().unwrap_or_default().dns_accounts;
    let addresses = |state: &ClusterState| {
        let ingress = state.ingress.clone().unwrap_or_default();
        let holders = ingress.addresses.into_iter().map(|entry| (entry.address, entry.node_id));
        (Vec::from_iter(holders), ingress.address_webhook)
    };

    let parts = [
        ("settings", old.spec != new.spec),
        ("floating addresses", addresses(old) != addresses(new)),
        ("name", old.name != new.name),
        ("dashboard URL", old.dashboard_url != new.dashboard_url),
        ("template catalog", old.template_catalog != new.template_catalog),
        ("dashboard domain", domain(old) != domain(new)),
        ("dashboard allow list", allowed(old) != allowed(new)),
        ("DNS providers", dns(old) != dns(new)),
        ("single sign-on", old.oidc != new.oidc),
        ("silences", old.silences != new.silences),
        ("encryption", old.encryption != new.encryption),
        ("ingress", ingress(old) != ingress(new)),
        ("worker token", old.worker_secret != new.worker_secret),
        ("manager token", old.manager_secret != new.manager_secret),
        ("unlock key", old.unlock_key != new.unlock_key),
        ("root", root(old) != root(new)),
    ];

    let changed: Vec<&str> =
        parts.iter().filter(|(_, differs)| *differs).map(|(part, _)| *part).collect();
    EntryBuilder::new("cluster", "update", &new.id, "").with("changed", changed.join(", ")).if_any()
}

fn certificate(old: &super::Certificate, new: &super::Certificate) -> Option<EntryBuilder> {
    let entry = |action| EntryBuilder::new("certificate", action, new.id, &new.status.host);
    if old.pem != new.pem {
        return Some(entry("issue").with("issuer", &new.status.issuer));
    }
    let has_failed = new.status.failures > old.status.failures;
    has_failed.then(|| entry("fail").with("error", &new.status.error))
}

fn network(action: &str, network: &Network) -> EntryBuilder {
    EntryBuilder::new("network", action, network.id, &network.spec.name)
}

fn token(action: &str, token: &Token) -> EntryBuilder {
    let kind = if token.user.is_some() { "user" } else { "token" };
    EntryBuilder::new(kind, action, token.id, token.short_name())
        .with("role", token.access.role())
        .with("stacks", token.access.stacks.join(" "))
        .with("grants", token.access.grants.join(" "))
}

fn payload_entry(action: &str, payload: &Payload) -> EntryBuilder {
    EntryBuilder::new(&payload.kind().to_string(), action, payload.id, &payload.spec.name)
}

/// Returns whether changes to this kind are recorded as events. Manifests are covered by the events
/// of their tags.
fn emits_events(kind: PayloadKind) -> bool {
    !is_implicit(kind) && kind != PayloadKind::Manifest
}

#[cfg(test)]
mod tests;
