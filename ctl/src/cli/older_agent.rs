//! Explains the errors of agents that are older than this client.

use std::time::Duration;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{ListNodesRequest, Node};
use shoal_rpc::client::Client;
use tonic::{Code, Status};

/// Maximum number of nodes that a hint names.
const MAX_NAMES: usize = 5;
/// How long a hint may delay the exit.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns advice if an older agent may have caused `errors`, or rejected a compose file. Such an
/// agent reports a new method or field as unimplemented, but a new value only as invalid.
pub(crate) async fn hint(client: &Client, errors: &[Status], is_rejected: bool) -> Option<String> {
    let has = |code: Code| errors.iter().any(|status| status.code() == code);
    let reason = if has(Code::Unimplemented) {
        "This needs a newer version of Shoal"
    } else if is_rejected || has(Code::InvalidArgument) {
        "If this is a new feature, it needs a newer version of Shoal"
    } else {
        return None;
    };
    let nodes = tokio::time::timeout(LOOKUP_TIMEOUT, client.list(ListNodesRequest::default()));
    let names = outdated(nodes.await.ok()?.ok()?)?;
    Some(format!("{reason}. Run \"ctl cluster upgrade\" to upgrade {names}."))
}

fn outdated(mut nodes: Vec<Node>) -> Option<String> {
    // A node that has never connected has no version.
    nodes.retain(|node| {
        node.description
            .iter()
            .any(|description| (1..PROTOCOL_VERSION).contains(&description.protocol))
    });
    let names = Vec::from_iter(nodes.into_iter().filter_map(|node| Some(node.spec?.name)));
    match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(names.join(", ")),
        count => Some(format!("{count} nodes")),
    }
}
