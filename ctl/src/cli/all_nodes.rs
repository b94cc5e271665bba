//! Implements `--all-nodes`. The agent merges listings. Commands that change a node or print a
//! report for it run on each node in sequence.

use std::process::ExitCode;

use shoal_proto::v1::{ListNodesRequest, NodeError, NodeState};
use shoal_rpc::client::ALL_NODES;

use crate::client::Client;
use crate::ui::output;

/// Returns the `node` field of a listing request.
pub(crate) fn selector(is_all: bool) -> String {
    if is_all { ALL_NODES.to_owned() } else { String::new() }
}

/// Prints the nodes that are missing from a listing. Returns failure if there are any.
pub(crate) fn report(errors: &[NodeError]) -> ExitCode {
    for NodeError { node_name, message, .. } in errors {
        output::note(format!("warning: node {node_name} is not included: {message}"));
    }
    if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs `work` locally, or on every ready node if `is_all` is set. A failure on one node does not
/// stop the others.
pub(crate) async fn for_each_node(
    client: &mut Client,
    is_all: bool,
    mut work: impl AsyncFnMut(&mut Client) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    if !is_all {
        return work(client).await;
    }
    let nodes = client.list(ListNodesRequest::default()).await?;
    let mut code = ExitCode::SUCCESS;
    for node in nodes {
        let name = node.spec.unwrap_or_default().name;
        if node.status.unwrap_or_default().state() != NodeState::Ready {
            output::note(format!("{name}: skipped because the node is not ready"));
            code = ExitCode::FAILURE;
            continue;
        }
        // Use stderr so that stdout stays machine-readable.
        output::note(format!("{name}:"));
        match work(&mut client.for_node(&node.id)).await {
            Ok(result) if result == ExitCode::SUCCESS => {}
            Ok(_) => code = ExitCode::FAILURE,
            Err(error) => {
                output::print_error(&error);
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}
