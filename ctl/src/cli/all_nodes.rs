//! `--all-nodes`: the same on each node, one after the other.

use std::process::ExitCode;

use shoal_proto::v1::{ListNodesRequest, NodeState};

use crate::client::Client;
use crate::ui::output;

/// Does something once, or on each node that is ready. One that fails does not keep the others.
pub(crate) async fn each(
    client: &mut Client,
    is_all: bool,
    mut work: impl AsyncFnMut(&mut Client) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    if !is_all {
        return work(client).await;
    }
    let nodes = client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    let mut code = ExitCode::SUCCESS;
    for node in nodes {
        let name = node.spec.unwrap_or_default().name;
        if node.status.unwrap_or_default().state() != NodeState::Ready {
            output::note(format!("{name}: left out, as it is not ready"));
            code = ExitCode::FAILURE;
            continue;
        }
        // Beside the result, which programs may read.
        output::note(format!("{name}:"));
        let done = match client.at(&node.id).await {
            Ok(mut there) => work(&mut there).await,
            Err(error) => Err(error.into()),
        };
        match done {
            Ok(done) if done == ExitCode::SUCCESS => {}
            Ok(_) => code = ExitCode::FAILURE,
            Err(error) => {
                output::complain(&error);
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}
