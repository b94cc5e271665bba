//! Implements `--all-nodes`, which runs a command on each node in sequence.

use std::process::ExitCode;

use shoal_proto::v1::{ListNodesRequest, NodeState};

use crate::client::Client;
use crate::ui::output;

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
