//! Implements `ctl network ls`.

use clap::Args;
use shoal_docker::filter::{Filter, FilterError, has_label, parse_bool, passes_filters, pattern};
use shoal_docker::object;
use shoal_proto::v1::{GetNetworkRequest, ListNetworksRequest, Network};
use tonic::{Code, Status};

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
    /// driver=NAME, scope=swarm, type=custom
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    filter: Vec<Filter>,
}

const KEYS: [&str; 7] = ["name", "id", "label", "dangling", "driver", "scope", "type"];

fn filter(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::with_pattern(text, &KEYS)?;
    if filter.key == "dangling" { filter.boolean() } else { Ok(filter) }
}

fn matches(filters: &[Filter], network: &Network) -> bool {
    let spec = network.spec.clone().unwrap_or_default();
    passes_filters(filters, |Filter { key, value }| match *key {
        "name" => pattern(value).is_ok_and(|pattern| pattern.is_match(spec.name.as_bytes())),
        "id" => network.id.starts_with(value.as_str()),
        "label" => has_label(&spec.labels, value),
        // The drivers bridge and overlay create the same kind of network.
        "driver" => value == spec.driver() || (value == "bridge" && spec.lan.is_none()),
        "scope" => value == "swarm",
        // Evaluated separately, because it needs each network's endpoints.
        "dangling" => true,
        _ => value == "custom",
    })
}

/// Retains the unused networks if `is_dangling` is set, otherwise those in use.
async fn keep_dangling(
    client: &mut Client,
    networks: &mut Vec<Network>,
    is_dangling: bool,
) -> Result<(), Status> {
    let mut kept = Vec::new();
    for network in std::mem::take(networks) {
        let request = GetNetworkRequest { network: network.id.clone() };
        let found = match client.control.get_network(request).await {
            // The network was removed concurrently.
            Err(status) if status.code() == Code::NotFound => continue,
            found => found?.into_inner(),
        };
        if found.allocated.is_empty() == is_dangling {
            kept.push(network);
        }
    }
    *networks = kept;
    Ok(())
}

pub(super) async fn ls(client: &mut Client, args: &Ls) -> anyhow::Result<()> {
    let mut networks = client.list(ListNetworksRequest::default()).await?;
    networks.retain(|network| matches(&args.filter, network));
    if let Some(filter) = args.filter.iter().find(|filter| filter.key == "dangling") {
        keep_dangling(client, &mut networks, parse_bool(&filter.value) == Some(true)).await?;
    }
    networks
        .sort_by_cached_key(|network| network.spec.as_ref().map(|spec| natural_key(&spec.name)));
    // Show the IPv6 column only if it is needed.
    let has_ipv6 = networks.iter().any(|network| !network.subnet6.is_empty());
    let mut shown = vec!["ID", "Name", "Subnet", "Way"];
    if has_ipv6 {
        shown.insert(3, "Subnet6");
    }
    if networks.iter().flat_map(|network| &network.spec).any(|spec| spec.lan.is_some()) {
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
    let spec = network.spec.clone().unwrap_or_default();
    let meta = network.meta.unwrap_or_default();
    let fields = object! {
        "ID": short(&network.id, no_trunc),
        "Name": &spec.name,
        "Subnet": &network.subnet,
        "Subnet6": &network.subnet6,
        "Way": if spec.internal { "internal" } else { "" },
        "Driver": spec.driver(),
        "Scope": "swarm",
        "IPv6": spec.enable_ipv6.to_string(),
        "Internal": spec.internal.to_string(),
        "CreatedAt": time::format_go(meta.created_at.as_ref()),
        "Labels": labels(&spec.labels),
        "Label": label(&spec.labels),
    };
    Row::new(&network.id, fields)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::NetworkSpec;

    use super::*;

    #[test]
    fn filters_match_names_ids_and_labels() {
        let spec = NetworkSpec {
            name: "shop_back".to_owned(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            ..NetworkSpec::default()
        };
        let network = Network { id: "abc".to_owned(), spec: Some(spec), ..Network::default() };
        let shows = |text: &str| matches(&[filter(text).unwrap()], &network);
        for text in
            ["name=back", "name=^shop_", "id=ab", "label=team=a", "driver=bridge", "type=custom"]
        {
            assert!(shows(text), "{text}");
        }
        for text in
            ["name=^back", "id=b", "label=team=b", "driver=host", "scope=local", "type=builtin"]
        {
            assert!(!shows(text), "{text}");
        }
        for wrong in ["name=(", "dangling=perhaps", "size=1", "name"] {
            assert!(filter(wrong).is_err(), "{wrong}");
        }
    }
}
