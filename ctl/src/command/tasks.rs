//! Lists tasks for `ctl stack ps`, `ctl service ps` and `ctl node ps`.

mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use clap::Args;
use shoal_docker::filter::{Filter, task as filter};
use shoal_docker::object;
use shoal_docker::status::{desired, health, name_of, state};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    Health, HealthState, HealthVerdict, ListNodesRequest, ListTasksRequest, ManualState, Node,
    OomKills, Task, TaskActivity, TaskState,
};

use super::ListArgs;
use super::service::published;
use crate::cli::known_names;
use crate::client::Client;
use crate::ui::listing::{Format, Row, Table};
use crate::ui::output::{self, capitalized, short};
use crate::ui::{closed_ports, port_conflicts, time};

pub(super) const SERVICE_PS_EXAMPLES: &str = "Examples:\n  ctl service ps web\n  ctl service ps -f desired-state=running -f node=w1 web api\n  ctl service ps -w web";
pub(super) const STACK_PS_EXAMPLES: &str = "Examples:\n  ctl stack ps shop\n  ctl stack ps -f name=shop_web -f state=failed --no-trunc shop\n  ctl stack ps -w shop";
pub(super) const NODE_PS_EXAMPLES: &str =
    "Examples:\n  ctl node ps\n  ctl node ps -f desired-state=running w1 w2\n  ctl node ps -w w1";

/// Options for listing tasks.
#[derive(Debug, Args)]
pub(crate) struct TaskListing {
    #[command(flatten)]
    ids: ListArgs,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Filter output: name=PREFIX, id=PREFIX, node=NAME, desired-state=STATE, state=STATE,
    /// health=HEALTH. A repeated key matches any of its values
    #[arg(short, long, value_name = "FILTER", value_parser = filter::parse)]
    filter: Vec<Filter>,
    /// Refresh the list on every change until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Do not map service and node IDs to names
    #[arg(long)]
    no_resolve: bool,
    /// As in Compose; past tasks are listed anyway
    #[arg(short, long, hide = true)]
    all: bool,
}

/// Width to which errors are truncated.
const ERROR_WIDTH: usize = 60;
/// Width to which the current state's detail is truncated.
const STATE_WIDTH: usize = 140;

/// Node names keyed by ID.
type Nodes = BTreeMap<String, String>;

/// Lists the tasks of all requests together.
pub(super) async fn list(
    client: &mut Client,
    requests: Vec<ListTasksRequest>,
    listing: &TaskListing,
) -> anyhow::Result<ExitCode> {
    if listing.watch {
        return watch::run(client, &requests, listing).await;
    }
    let found = find(client, &requests, listing).await?;
    found.show(listing)?;
    Ok(ExitCode::SUCCESS)
}

/// The data of one task listing.
struct TaskList {
    tasks: Vec<Task>,
    nodes: Nodes,
    /// Warnings printed after the table.
    notes: Vec<String>,
}

async fn find(
    client: &mut Client,
    requests: &[ListTasksRequest],
    listing: &TaskListing,
) -> anyhow::Result<TaskList> {
    let mut tasks = Vec::new();
    for request in requests {
        tasks.extend(client.list(request.clone()).await?);
    }
    let nodes = client.list(ListNodesRequest::default()).await?;
    let mut notes = port_conflicts::messages(&tasks, &nodes);
    notes.extend(closed_ports::messages(client, &publishing_services(&tasks)).await);
    let listed = |node: Node| (node.id, node.spec.unwrap_or_default().name);
    let nodes: Nodes = nodes.into_iter().map(listed).collect();
    let is_node = |name: &str| nodes.values().any(|node| node == name);
    for Filter { value, .. } in listing.filter.iter().filter(|filter| filter.key == "node") {
        // A task can be on a node that has left the cluster.
        let mut ids = nodes.keys().chain(tasks.iter().map(|task| &task.node_id));
        if !is_node(value) && !ids.any(|id| id.starts_with(value.as_str())) {
            return Err(known_names::unknown("node", value));
        }
    }

    tasks.retain(|task| filter::matches(&listing.filter, task, node_of(task, &nodes), is_node));
    notes.extend(failing_health_checks(&tasks));
    Ok(TaskList { tasks, nodes, notes })
}

/// Returns the names of the services whose tasks have published ports.
fn publishing_services(tasks: &[Task]) -> Vec<&str> {
    let publishing = tasks.iter().filter(|task| !task.ports.is_empty());
    let names: BTreeSet<&str> = publishing.map(|task| task.service_name.as_str()).collect();
    names.into_iter().collect()
}

/// Describes one failing health check per service. The newest task of each slot must come first.
fn failing_health_checks(tasks: &[Task]) -> Vec<String> {
    let mut notes = BTreeMap::new();
    for slot in tasks.chunk_by(|a, b| name_of(a) == name_of(b)) {
        // The task before the newest counts too, unless it ran an older spec.
        let of_newest_spec =
            slot.iter().take_while(|task| task.spec_version == slot[0].spec_version);
        for task in of_newest_spec.take(2) {
            let status = task.status();
            let result = match state(task) {
                TaskState::Starting | TaskState::Running => &status.message,
                TaskState::Failed if !status.failed_during_startup => &status.error,
                _ => continue,
            };
            if !status.health_command.is_empty() {
                let (name, command) = (name_of(task), &status.health_command);
                let note = [format!("Health check of {name}: {command}"), format!("  {result}")];
                notes.entry(&task.service_id).or_insert(note);
            }
        }
    }
    notes.into_values().flatten().collect()
}

/// Returns the name of a task's node. A node that has left the cluster is named by its ID.
fn node_of<'a>(task: &'a Task, nodes: &'a Nodes) -> &'a str {
    nodes.get(&task.node_id).unwrap_or(&task.node_id)
}

impl TaskList {
    fn show(&self, listing: &TaskListing) -> anyhow::Result<()> {
        let mut rows = Vec::new();
        let mut previous_name = String::new();
        for task in &self.tasks {
            let mut node = node_of(task, &self.nodes);
            let mut name = name_of(task);
            if listing.no_resolve {
                name = format!("{}.{}", task.service_id, task.slot);
                node = &task.node_id;
            }
            // Indent older tasks of a slot under the newest, as Docker does.
            let is_table = matches!(listing.ids.listing.format, Format::Table);
            let shown = match name == previous_name && is_table {
                true => format!(" \\_ {name}"),
                false => name.clone(),
            };
            previous_name = name;
            rows.push(row(task, shown, node, listing.no_trunc));
        }
        let optional = ["ID", "DesiredState", "Image"];
        match listing.no_trunc {
            true => listing.ids.print(TABLE, &rows, &self.tasks)?,
            false => listing.ids.print_fitted(TABLE, &optional, &rows, &self.tasks)?,
        }
        if !listing.ids.quiet && matches!(listing.ids.listing.format, Format::Table) {
            self.notes.iter().for_each(output::note);
        }
        Ok(())
    }
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Revision", "REVISION"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("DesiredState", "DESIRED STATE"),
        ("CurrentState", "CURRENT STATE"),
        ("Health", "HEALTH"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
    ],
    shown: &[
        "ID",
        "Name",
        "Revision",
        "Image",
        "Node",
        "DesiredState",
        "CurrentState",
        "Health",
        "Error",
        "Ports",
    ],
};

fn row(task: &Task, name: String, node: &str, no_trunc: bool) -> Row {
    let status = task.status();
    let container = task.spec().container();
    // If the node is down or its state unknown, the task's last reported status is outdated.
    let verdict = task.health.as_ref().map(HealthVerdict::state);
    let is_lost = verdict == Some(HealthState::Lost);
    let is_unknown = verdict == Some(HealthState::Unknown);

    let lost_reason = if is_lost { "node is unreachable" } else { "" };
    let is_unhealthy = state(task) == TaskState::Running && status.health() == Health::Unhealthy;
    let check_output = if is_unhealthy { status.message.as_str() } else { "" };
    let host_reason = if status.is_stopped_by_host() { "host shutdown" } else { "" };
    // The error column shows the first reason that is set.
    let reasons =
        [status.error.as_str(), &task.stop_reason, host_reason, lost_reason, check_output];
    let reason = reasons.into_iter().find(|reason| !reason.is_empty()).unwrap_or_default();
    let reason = if no_trunc { reason.to_owned() } else { output::summarize(reason, ERROR_WIDTH) };
    let reason = Some(reason).filter(|reason| !reason.is_empty());
    let oom_kills = status.oom_kills.as_ref().map(|kills| describe_oom_kills(kills, state(task)));
    let error = Vec::from_iter([reason, status.describe_kill(), oom_kills].into_iter().flatten());

    let ports: Vec<String> = status.host_ports(&task.ports).map(published).collect();
    let fields = object! {
        "ID": short(&task.id, no_trunc),
        "Name": name,
        "Revision": if task.revision == 0 { String::new() } else { task.revision.to_string() },
        "Image": match no_trunc {
            true => container.image.as_str(),
            false => image_name::without_digest(&container.image),
        },
        "Node": node,
        "DesiredState": capitalized(&desired(task).to_string()),
        "CurrentState": if is_unknown { "Unknown".to_owned() } else { current(task, no_trunc) },
        "Health": health(task).to_string(),
        "Error": error.join("; "),
        "Ports": ports.join(","),
    };
    Row::new(&task.id, fields)
}

/// Describes a task's OOM kills. While the task runs, its state does not tell their time.
fn describe_oom_kills(kills: &OomKills, state: TaskState) -> String {
    if state.is_terminal() {
        return kills.to_string();
    }
    format!("{kills}, last {}", time::ago(kills.last_at.as_ref()).to_lowercase())
}

/// Formats the current state, such as `Running 5 seconds ago`, with any wait reason or progress
/// message.
fn current(task: &Task, no_trunc: bool) -> String {
    let state = state(task);
    let status = task.status();
    let word = match status.manual_state() {
        ManualState::Stopped if !state.is_terminal() => "Stopped".to_owned(),
        ManualState::Restarting => "Restarting".to_owned(),
        ManualState::Paused => return "Paused".to_owned(),
        _ => capitalized(&state.to_string()),
    };
    let since = format!("{word} {}", time::ago(status.since.as_ref()).to_lowercase());
    match state_detail(task) {
        "" => since.trim_end().to_owned(),
        // A volume warning is never truncated: its end says where the data is.
        detail if no_trunc || state == TaskState::Running => {
            format!("{} ({detail})", since.trim_end())
        }
        detail => format!("{} ({})", since.trim_end(), output::summarize(detail, STATE_WIDTH)),
    }
}

/// Returns the most relevant explanation of the task's state, or an empty string.
fn state_detail(task: &Task) -> &str {
    let state = state(task);
    let status = task.status();
    if state.is_terminal() {
        return "";
    }
    if status.activity() == TaskActivity::PullingImage {
        return &status.message;
    }
    if !task.waiting_for.is_empty() {
        return &task.waiting_for;
    }
    if state == TaskState::Running && !status.mount_warning.is_empty() {
        return status.mount_warning.lines().next().unwrap_or_default();
    }
    // The error has its own column.
    if !status.error.is_empty() {
        return "";
    }

    match state {
        TaskState::Running if !status.awaits_ports() => task.volume_warning.as_str(),
        TaskState::New if task.not_before.is_some() => status.message.as_str(),
        TaskState::Pending | TaskState::Preparing => status.message.as_str(),
        // Without an activity, the message only restates the state.
        _ if status.activity() == TaskActivity::None => "",
        _ => status.message.as_str(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{PortSpec, PublishMode, TaskStatus};

    use super::*;

    fn task(state: TaskState, message: &str) -> Task {
        let mut status = TaskStatus { message: message.to_owned(), ..TaskStatus::default() };
        status.set_state(state);
        Task { status: Some(status), ..Task::default() }
    }

    #[test]
    fn task_that_failed_while_starting_is_unhealthy() {
        for (state, shown) in
            [(TaskState::Starting, Health::Starting), (TaskState::Failed, Health::Unhealthy)]
        {
            let mut task = task(state, "");
            task.status.get_or_insert_default().set_health(Health::Starting);
            assert_eq!(health(&task), shown);
        }
    }

    #[test]
    fn current_state_includes_progress_detail() {
        let pending = task(TaskState::Pending, "waits for a node");
        assert_eq!(current(&pending, false), "Pending (waits for a node)");
        let waiting = task(TaskState::Preparing, "waiting for /mnt to be mounted");
        assert_eq!(current(&waiting, false), "Preparing (waiting for /mnt to be mounted)");
        let mut preparing = task(TaskState::Preparing, "pulling image web:1");
        preparing.status.get_or_insert_default().set_activity(TaskActivity::PullingImage);
        preparing.waiting_for = "waiting for the old web.1 to stop".to_owned();
        assert_eq!(current(&preparing, false), "Preparing (pulling image web:1)");
        let mut running = task(TaskState::Running, "something");
        assert_eq!(current(&running, false), "Running");
        running.volume_warning = "started with an empty volume data".to_owned();
        assert_eq!(current(&running, false), "Running (started with an empty volume data)");
        let mut ready = task(TaskState::Ready, "ready");
        ready.waiting_for = "waits for db to be healthy".to_owned();
        assert_eq!(current(&ready, false), "Ready (waits for db to be healthy)");
    }

    #[test]
    fn multiline_health_error_shows_last_line() {
        let mut failed = task(TaskState::Failed, "failed");
        let error = "health check failed: exit code 1: connecting\ntrying again\nrefused\n";
        failed.status.get_or_insert_default().error = error.to_owned();
        let shown = |no_trunc| row(&failed, String::new(), "", no_trunc).cell("Error");
        assert_eq!(shown(false), "health check failed: … refused");
        assert_eq!(shown(true), error);
        assert_eq!(output::summarize("one line", 60), "one line");
        let mut waits = task(TaskState::Starting, &format!("health check: {}", "x\n".repeat(4000)));
        waits.status.get_or_insert_default().set_activity(TaskActivity::AwaitingHealthCheck);
        let row = row(&waits, String::new(), "", false);
        assert_eq!(row.cell("CurrentState"), "Starting (health check: … x)");
    }

    #[test]
    fn terminated_task_shows_desired_shutdown() {
        let shown = |state, wanted| {
            let mut task = task(state, "");
            task.set_desired_state(wanted);
            desired(&task)
        };
        assert_eq!(shown(TaskState::Complete, TaskState::Running), TaskState::Shutdown);
        assert_eq!(shown(TaskState::Failed, TaskState::Remove), TaskState::Remove);
        assert_eq!(shown(TaskState::Running, TaskState::Running), TaskState::Running);
        assert_eq!(shown(TaskState::Ready, TaskState::Ready), TaskState::Ready);
    }

    #[test]
    fn error_column_shows_stop_reason() {
        let mut stopped = task(TaskState::Shutdown, "");
        stopped.stop_reason = "its node is drained".to_owned();
        let reason = |task: &Task| row(task, String::new(), "w1", false).cell("Error");
        assert_eq!(reason(&stopped), "its node is drained");
        let judged = |state: HealthState| Task {
            health: Some(HealthVerdict { state: state.into(), ..HealthVerdict::default() }),
            ..task(TaskState::Running, "")
        };
        assert_eq!(reason(&judged(HealthState::Lost)), "node is unreachable");
        assert_eq!(reason(&judged(HealthState::Running)), "");
        let restored = row(&judged(HealthState::Unknown), String::new(), "w1", false);
        assert_eq!(restored.cell("CurrentState"), "Unknown");
        stopped.status.get_or_insert_default().error = "exit code 1".to_owned();
        assert_eq!(reason(&stopped), "exit code 1");
    }

    #[test]
    fn error_column_adds_a_kill_to_the_cause_of_the_stop() {
        use shoal_proto::v1::HostShutdownStep::{Stop, Unspecified};
        for (stop_reason, host_shutdown, cause) in [
            ("", Unspecified, ""),
            ("service was stopped", Unspecified, "service was stopped; "),
            ("", Stop, "host shutdown; "),
        ] {
            let mut killed = task(TaskState::Shutdown, "");
            killed.stop_reason = stop_reason.to_owned();
            let status = killed.status.get_or_insert_default();
            status.killed_after = Some(shoal_proto::ProtoDuration { seconds: 10, nanos: 0 });
            status.set_host_shutdown(host_shutdown);

            let shown = row(&killed, String::new(), "", false).cell("Error");
            assert_eq!(shown, format!("{cause}killed after stop_grace_period (10s)"));
        }
    }

    #[test]
    fn shows_host_ports_with_assigned_numbers() {
        let ingress = PortSpec { target_port: 80, published_port: 8080, ..PortSpec::default() };
        let host = |published_port, target_port| PortSpec {
            mode: PublishMode::Host.into(),
            published_port,
            target_port,
            ..PortSpec::default()
        };
        let mut running = task(TaskState::Running, "running");
        running.ports = vec![ingress, host(9090, 90), host(0, 80)];
        let ports = |task: &Task| row(task, String::new(), "", false).cell("Ports");
        assert_eq!(ports(&running), "*:9090->90/tcp");
        running.status.get_or_insert_default().ports = vec![host(32_768, 80)];
        assert_eq!(ports(&running), "*:9090->90/tcp,*:32768->80/tcp");
    }
}
