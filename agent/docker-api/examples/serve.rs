//! Serves the Docker Engine API for a running agent: `serve SHOAL_SOCKET DOCKER_SOCKET`.
//!
//! Use it to try a change to this crate without restarting the agent.

use shoal_rpc::client::{ReadConsistency, connect};
use tokio::net::UnixListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [agent, socket] = &arguments[..] else {
        return Err("usage: serve SHOAL_SOCKET DOCKER_SOCKET".into());
    };
    let client = connect(&format!("unix://{agent}"), ReadConsistency { stale: false }).await?;
    shoal_docker_api::serve(
        UnixListener::bind(socket)?,
        client.transport(),
        shoal_proto::v1::UserRole::Admin,
        socket,
    )
    .await;
    Ok(())
}
