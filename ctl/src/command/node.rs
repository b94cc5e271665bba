//! Implements the `ctl node` subcommands.

mod add;
mod check;
mod drain;
mod impact;
mod managers;
mod pretty;
mod reclaim;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand, ValueEnum};
use shoal_docker::filter::{Filter, FilterError, has_label, passes_filters};
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    GetInfoRequest, GetNodeRequest, HealthState, HealthVerdict, ListNodesRequest, ListTasksRequest,
    ManagerState, Node, NodeAvailability, NodeRole, Resources, UpdateNodeRequest,
};
use tonic::Status;

use self::managers::Managers;
use super::tasks::{self, TaskListing};
use super::usage::UsageArgs;
use super::{ListArgs, inspect};
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::listing::{Row, Table};
use crate::ui::natural_sort::natural_key;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Install Shoal on hosts over SSH and join them to the cluster
    #[command(visible_alias = "create")]
    Add(add::Add),
    /// Test the hosts of nodes, and print a fix for each problem
    Check(check::Check),
    /// List nodes
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Display detailed information on one or more nodes
    Inspect(Inspect),
    /// List current and past tasks on one or more nodes
    Ps(Ps),
    /// Display the live CPU, memory, network and disk usage of the nodes
    Stats {
        /// Node name or ID, or "self" [default: all nodes]
        node: Option<String>,
        #[command(flatten)]
        args: UsageArgs,
    },
    /// Update a node's availability, role or labels
    Update(Update),
    /// Readmit a worker with an expired certificate, or give a rejoined host its former node's volumes
    Reclaim(reclaim::Reclaim),
    /// Move all tasks off a node and wait until they run elsewhere; lists what cannot move first
    Drain(drain::Drain),
    /// Promote one or more nodes to manager
    Promote {
        /// Node names or IDs
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Demote managers to workers, unless too few managers would remain
    Demote {
        /// Node names or IDs
        #[arg(required = true)]
        nodes: Vec<String>,
        /// Do not prompt if mirrored volumes lose their protection
        #[arg(short, long)]
        force: bool,
    },
    /// Remove nodes from the cluster and reschedule their tasks
    #[command(visible_alias = "remove")]
    Rm {
        /// Node names or IDs
        #[arg(required = true)]
        nodes: Vec<String>,
        /// Remove nodes even if they are not down or are the last edge node, and do not prompt if
        /// data becomes unreachable
        #[arg(short, long)]
        force: bool,
    },
}

/// Options for `ctl node inspect`.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    output_format: inspect::FormatArgs,
    /// Node names or IDs, or "self" for the current node
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Print the information in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

/// Options for `ctl node ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Filter output: name=PREFIX, id=PREFIX, label=…[=…], role=worker|manager
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    filter: Vec<Filter>,
}

fn filter(text: &str) -> Result<Filter, FilterError> {
    // Swarm uses `node.label` to distinguish node labels from engine labels.
    let text = text.strip_prefix("node.").filter(|text| text.starts_with("label=")).unwrap_or(text);
    let filter = Filter::parse(text, &["name", "id", "label", "role"])?;
    if filter.key == "role" { filter.one_of(&["worker", "manager"]) } else { Ok(filter) }
}

fn matches(filters: &[Filter], node: &Node) -> bool {
    let spec = node.spec();
    passes_filters(filters, |Filter { key, value }| match *key {
        "name" => spec.name.starts_with(value.as_str()),
        "id" => node.id.starts_with(value.as_str()),
        "label" => has_label(&spec.labels, value),
        _ => spec.role().to_string() == *value,
    })
}

#[derive(Debug, Args)]
#[command(after_help = tasks::NODE_PS_EXAMPLES)]
pub(crate) struct Ps {
    /// Node names or IDs [default: the current node]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    listing: TaskListing,
}

#[derive(Debug, Args)]
pub(crate) struct Update {
    /// Node name or ID
    node: String,
    /// Node availability: active accepts tasks, pause accepts no new tasks, drain moves all tasks
    /// away
    #[arg(long, value_enum)]
    availability: Option<Availability>,
    /// Role of the node
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Add or update a node label (NAME=VALUE)
    #[arg(long, value_name = "LABEL")]
    label_add: Vec<String>,
    /// Remove a node label
    #[arg(long, value_name = "NAME")]
    label_rm: Vec<String>,
    /// Stop meeting the constraints of a lost node, which "ctl cluster resume" gave to this node
    #[arg(long, value_name = "NODE")]
    stand_in_rm: Vec<String>,
    /// Do not prompt if services cannot move, or mirrored volumes lose their protection
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Availability {
    Active,
    Pause,
    Drain,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Role {
    Worker,
    Manager,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => ls(client, &args).await,
        Command::Inspect(args) => self::inspect(client, args).await,
        Command::Ps(args) => ps(client, args).await,
        Command::Stats { node, args } => {
            let node = resolve_self(client, node.unwrap_or_default()).await?;
            args.show_nodes(client, node).await
        }
        Command::Add(args) => add::run(client, args).await,
        Command::Check(args) => check::run(client, args).await,
        Command::Drain(args) => drain::run(client, args).await,
        Command::Update(args) => update(client, args).await,
        Command::Reclaim(args) => reclaim::run(client, args).await,
        Command::Promote { nodes } => set_role(client, nodes, NodeRole::Manager, false).await,
        Command::Demote { nodes, force } => set_role(client, nodes, NodeRole::Worker, force).await,
        Command::Rm { nodes, force } => remove(client, nodes, force).await,
    }
}

async fn ps(client: &mut Client, Ps { mut nodes, listing }: Ps) -> anyhow::Result<ExitCode> {
    if nodes.is_empty() {
        nodes.push(SELF.to_owned());
    }
    for node in &mut nodes {
        *node = resolve_self(client, std::mem::take(node)).await?;
    }

    let request = |node| ListTasksRequest { node, ..ListTasksRequest::default() };
    let requests = nodes.into_iter().map(request).collect();
    tasks::list(client, requests, &listing).await
}

async fn update(client: &mut Client, args: Update) -> anyhow::Result<ExitCode> {
    let accept_impact = matches!(args.availability, Some(Availability::Drain))
        && impact::confirm_drain(client, &args.node, args.force).await?;

    let availability = args.availability.map(|availability| match availability {
        Availability::Active => NodeAvailability::Active.into(),
        Availability::Pause => NodeAvailability::Pause.into(),
        Availability::Drain => NodeAvailability::Drain.into(),
    });
    let request = UpdateNodeRequest {
        node: args.node.clone(),
        availability,
        accept_impact,
        version: 0,
        add_labels: labels(&args.label_add)?,
        remove_labels: args.label_rm,
        remove_stand_ins: args.stand_in_rm,
        role: args.role.map(|role| match role {
            Role::Worker => NodeRole::Worker.into(),
            Role::Manager => NodeRole::Manager.into(),
        }),
    };
    let managers = match args.role {
        Some(_) => Some(Managers::load(client).await?),
        None => None,
    };

    let updated = impact::update(client, request, args.force).await?;
    output::line(args.node)?;
    if let Some(mut managers) = managers {
        managers.record(&updated);
        managers.warn_if_two();
    }
    Ok(ExitCode::SUCCESS)
}

async fn remove(client: &mut Client, nodes: Vec<String>, force: bool) -> anyhow::Result<ExitCode> {
    let managers = Managers::load(client).await?;
    let mut outcome = Batch::new();
    for node in nodes {
        outcome.add(impact::remove(client, &node, force).await, |()| node.clone())?;
    }
    managers.warn_if_changed_to_two(client).await;
    Ok(outcome.code)
}

/// Docker's alias for the current node.
const SELF: &str = "self";

/// Resolves `self` to the current node's ID and returns other names unchanged.
pub(super) async fn resolve_self(client: &mut Client, node: String) -> Result<String, Status> {
    match node.as_str() {
        SELF => Ok(client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id),
        _ => Ok(node),
    }
}

async fn inspect(client: &mut Client, args: Inspect) -> anyhow::Result<ExitCode> {
    if !args.pretty {
        let kind = Some(inspect::Kind::Node);
        let sizes = false;
        return inspect::inspect_all(client, kind, args.nodes, &args.output_format, sizes).await;
    }

    let mut outcome = Batch::new();
    for (index, node) in args.nodes.into_iter().enumerate() {
        let node = resolve_self(client, node).await?;
        let found = client.control.get_node(GetNodeRequest { node }).await;
        let Some(node) = outcome.value(found).and_then(|found| found.into_inner().node) else {
            continue;
        };
        if index > 0 {
            output::line("")?;
        }
        output::lines(pretty::page(&node).trim_end())?;
    }
    Ok(outcome.code)
}

async fn set_role(
    client: &mut Client,
    nodes: Vec<String>,
    role: NodeRole,
    force: bool,
) -> anyhow::Result<ExitCode> {
    let mut managers = Managers::load(client).await?;
    for node in nodes {
        let role = Some(role.into());
        let request = UpdateNodeRequest { node: node.clone(), role, ..Default::default() };
        managers.record(&impact::update(client, request, force).await?);
        output::line(node)?;
    }

    managers.warn_if_two();
    Ok(ExitCode::SUCCESS)
}

fn labels(list: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let label = |text: &String| match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => bail!("invalid label {text:?}: expected NAME=VALUE"),
    };
    list.iter().map(label).collect()
}

async fn ls(client: &mut Client, args: &Ls) -> anyhow::Result<ExitCode> {
    let mut nodes = client.list(ListNodesRequest::default()).await?;
    nodes.retain(|node| matches(&args.filter, node));
    nodes.sort_by_cached_key(|node| node.spec.as_ref().map(|spec| natural_key(&spec.name)));
    let current_id = client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id;
    let rows: Vec<Row> = nodes.iter().map(|node| row(node, &current_id)).collect();

    let optional = ["Identity", "Reserved", "Free", "EngineVersion"];
    let mut shown = TABLE.shown.to_vec();
    if nodes.iter().all(|node| node.edge.is_none()) {
        shown.retain(|field| *field != "Edge");
    }
    // The other columns show every state but this one.
    let states = nodes.iter().filter_map(|node| node.health.as_ref());
    if states.map(HealthVerdict::state).any(|state| state == HealthState::Alert) {
        shown.push("State");
    }
    args.ids.print_fitted(Table { shown: &shown, ..TABLE }, &optional, &rows, &nodes)?;
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        // The ID with an asterisk for the current node, as in Docker.
        ("Identity", "ID"),
        ("Hostname", "NAME"),
        ("Condition", "STATUS"),
        ("Status", "STATUS"),
        ("State", "STATE"),
        ("Availability", "AVAILABILITY"),
        ("Role", "ROLE"),
        ("Edge", "EDGE"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("Address", "ADDRESS"),
        ("Reserved", "RESERVED"),
        ("Free", "FREE"),
        ("EngineVersion", "AGENT"),
        ("Self", "SELF"),
    ],
    shown: &[
        "Identity",
        "Hostname",
        "Condition",
        "Availability",
        "Role",
        "Edge",
        "Address",
        "Reserved",
        "Free",
        "EngineVersion",
    ],
};

/// Builds a node's table row. `current_id` is the ID of the current node.
fn row(node: &Node, current_id: &str) -> Row {
    let spec = node.spec();
    let status = node.status();
    let host = node.description();
    let (role, manager) = match node.manager() {
        ManagerState::Leader => ("leader", "Leader"),
        ManagerState::Reachable => ("manager", "Reachable"),
        ManagerState::Unreachable => ("manager (unreachable)", "Unreachable"),
        ManagerState::Joining => ("manager (joining)", "Unknown"),
        ManagerState::None => ("worker", ""),
    };

    let state = output::capitalized(&status.state().to_string());
    let condition = match &status.unschedulable_reason {
        None => match status.encryption_error() {
            Some(error) => format!("{state} (cannot encrypt: {error})"),
            None => state.clone(),
        },
        Some(reason) => format!("{state} ({})", reason.condition()),
    };

    let fields = object! {
        "ID": &node.id,
        "Identity": format!("{}{}", node.id, if node.id == current_id { " *" } else { "" }),
        "Hostname": &spec.name,
        "Condition": condition,
        "Status": state,
        "State": node.health.clone().unwrap_or_default().label,
        "Availability": output::capitalized(&spec.availability().to_string()),
        "Role": role,
        "Edge": if node.edge == Some(false) { "no" } else { "yes" },
        "ManagerStatus": manager,
        "Address": &status.address,
        "Reserved": format_resources(node.reserved.as_ref()),
        "Free": format_resources(node.free.as_ref()),
        "EngineVersion": &host.agent_version,
        "Self": node.id == current_id,
    };
    Row::new(&node.id, fields)
}

/// Formats resources as `1.5 CPUs, 512MiB`.
fn format_resources(resources: Option<&Resources>) -> String {
    let Some(resources) = resources else { return String::new() };
    // Two decimal places are enough for display.
    let cpus = resources.nano_cpus as f64 / 1e9;
    let cpus = format!("{cpus:.2}");
    let cpus = cpus.trim_end_matches('0').trim_end_matches('.');
    let memory = ByteSize(u64::try_from(resources.memory_bytes).unwrap_or_default());
    format!("{cpus} CPUs, {memory}")
}
