//! Parses and displays the selection of edge nodes.

use anyhow::bail;
use shoal_proto::v1::{EdgeNodes, EdgeSelector};

/// Converts the values of `--edge-nodes`. Returns `None` if the flag is absent.
pub(super) fn selector(constraints: Vec<String>) -> anyhow::Result<Option<EdgeSelector>> {
    match (constraints.len(), constraints.iter().any(|text| text == "all")) {
        (0, _) => Ok(None),
        (1, true) => Ok(Some(EdgeSelector::default())),
        (_, true) => bail!("cannot combine \"--edge-nodes all\" with constraints"),
        (_, false) => Ok(Some(EdgeSelector { constraints })),
    }
}

/// Formats the edge nodes as `a, b (node.labels.edge==true)`.
pub(crate) fn describe(edge: &EdgeNodes) -> String {
    let names = match (edge.total as usize).saturating_sub(edge.names.len()) {
        _ if edge.total == 0 => "none".to_owned(),
        0 => edge.names.join(", "),
        more => format!("{} and {more} more", edge.names.join(", ")),
    };
    format!("{names} ({})", edge.constraints.join(" and "))
}
