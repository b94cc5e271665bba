//! Implements `ctl network ls`.

use clap::Args;
use shoal_docker::filter::{Filter, network as filter};
use shoal_docker::object;
use shoal_proto::v1::{ListNetworksRequest, Network};

use crate::client::Client;
use crate::command::ListArgs;
use crate::ui::listing::{Row, Table, label, labels};
use crate::ui::natural_sort::natural_key;
use crate::ui::output::short;
use crate::ui::time;

/// Options for `ctl network ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Filter output: name=PATTERN, id=…, label=…[=…], dangling=true|false (unused),
    /// driver=NAME, scope=swarm|local, type=custom
    #[arg(short, long, value_name = "FILTER", value_parser = filter::parse)]
    filter: Vec<Filter>,
}

pub(super) async fn ls(client: &mut Client, args: &Ls) -> anyhow::Result<()> {
    let mut filters = args.filter.clone();
    // With `ctl network create`, the drivers bridge and overlay create the same kind of network.
    if filters.iter().any(|filter| filter.key == "driver" && filter.value == "bridge") {
        filters.push(Filter { key: "driver", value: "overlay".to_owned() });
    }
    let mut networks = client.list(ListNetworksRequest::default()).await?;
    networks.extend(client.node_networks().await?.into_iter().filter(Network::is_local));
    networks.retain(|network| !network.is_builtin());
    networks.retain(filter::matcher(&filters)?);
    if let Some(is_dangling) = filter::dangling(&filters) {
        networks = client.networks_by_use(networks, !is_dangling).await?;
    }
    networks
        .sort_by_cached_key(|network| network.spec.as_ref().map(|spec| natural_key(&spec.name)));
    // Show the IPv6 column only if it is needed.
    let has_ipv6 = networks.iter().any(|network| !network.subnet6.is_empty());
    let mut shown = vec!["ID", "Name", "Subnet", "Way"];
    if has_ipv6 {
        shown.insert(3, "Subnet6");
    }
    if networks.iter().flat_map(|network| &network.spec).any(|spec| spec.driver() != "overlay") {
        shown.insert(2, "Driver");
    }
    let rows: Vec<Row> = networks.iter().map(|network| row(network, args.no_trunc)).collect();
    args.ids.print(Table { headers: HEADERS, shown: &shown }, &rows, &networks)
}

const HEADERS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("Name", "NAME"),
    ("Subnet", "SUBNET"),
    ("Subnet6", "IPV6 SUBNET"),
    ("Way", "SCOPE"),
    ("Driver", "DRIVER"),
    ("Scope", "SCOPE"),
    ("IPv6", "IPV6"),
    ("Internal", "INTERNAL"),
    ("CreatedAt", "CREATED AT"),
    ("Labels", "LABELS"),
];

fn row(network: &Network, no_trunc: bool) -> Row {
    let spec = network.spec();
    let meta = network.meta.unwrap_or_default();
    let fields = object! {
        "ID": short(&network.id, no_trunc),
        "Name": &spec.name,
        "Subnet": &network.subnet,
        "Subnet6": &network.subnet6,
        "Way": if spec.internal { "internal" } else { "" },
        "Driver": spec.driver(),
        "Scope": spec.scope(),
        "IPv6": spec.enable_ipv6.to_string(),
        "Internal": spec.internal.to_string(),
        "CreatedAt": time::format_go(meta.created_at.as_ref()),
        "Labels": labels(&spec.labels),
        "Label": label(&spec.labels),
    };
    Row::new(&network.id, fields)
}
