//! Opens the ports for external clients: the cluster registry and the public API.

use shoal_engine::Node;
use tokio_util::sync::CancellationToken;

use crate::api::UserApi;
use crate::cluster::role::RoleHandle;
use crate::config::Config;
use crate::distribution::registry::Registry;
use crate::host;
use crate::server::api_port::ApiPort;
use crate::server::external_tls::{ListenerConfig, PortKind};
use crate::server::registry;

/// Starts blob replication for the cluster registry and, if configured, its external listener.
pub(super) async fn open_registry(
    config: &Config,
    registry: &Registry,
    role: &RoleHandle,
    node: &Node,
    address: &str,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let replicator = registry.clone();
    shoal_spawn::task(async move { replicator.run_replication().await });
    let Some(listen) = config.registry else { return Ok(()) };
    let port = ListenerConfig {
        kind: PortKind::Registry,
        listen,
        certificate: config.registry_cert.clone(),
        names: server_names(node, address),
    };
    let (listener, tls) = port.open(role.clone()).await?;
    tracing::info!(address = %listener.local_addr()?, "cluster registry is listening");
    shoal_spawn::task(registry::serve_port(registry.clone(), tls, listener, stop.clone()));
    Ok(())
}

/// Opens the public API port, if it is configured. It serves no call before the manager has started.
pub(super) async fn open_api_port(
    config: &Config,
    api: &UserApi,
    role: &RoleHandle,
    node: &Node,
    address: &str,
) -> anyhow::Result<ApiPort> {
    let mut server = ApiPort::new(role.clone(), api.clone());
    let Some(listen) = config.api.listen else { return Ok(server) };
    let mut names = [server_names(node, address), config.api.names.clone()].concat();
    if !listen.ip().is_unspecified() {
        names.push(listen.ip().to_string());
    }
    let certificate = config.api.cert.clone().zip(config.api.key.clone());
    let port = ListenerConfig { kind: PortKind::Api, listen, certificate, names };
    server.listen(port).await?;
    Ok(server)
}

/// Returns the names by which external clients reach a node that advertises `address`.
fn server_names(node: &Node, address: &str) -> Vec<String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let names =
        [host.trim_matches(['[', ']']), &host::name(), &node.name, "localhost", "127.0.0.1"];
    names.map(str::to_owned).to_vec()
}
