//! Chooses the node for a container that joins a namespace of a task, as with `--pid container:NAME`.

use anyhow::ensure;
use shoal_proto::v1::{ContainerSpec, GetInfoRequest, ListTasksRequest};

use super::inspect_container;
use crate::client::Client;
use crate::ui::output;

/// Redirects `client` to the node of the task that `spec` joins, if that is another node.
///
/// # Errors
///
/// Fails if the container also mounts volumes or host paths, which would be those of that node.
pub(super) async fn select_node(client: &mut Client, spec: &ContainerSpec) -> anyhow::Result<()> {
    let modes = [&spec.network_mode, &spec.pid_mode, &spec.ipc_mode, &spec.uts_mode];
    let joined = modes.into_iter().find_map(|mode| mode.strip_prefix("container:"));
    let Some(name) = joined.filter(|_| !client.is_proxied) else { return Ok(()) };
    let Some(node_id) = remote_node(client, name).await else { return Ok(()) };

    ensure!(
        spec.mounts.iter().all(|mount| mount.source.is_empty()),
        "{name} runs on another node, which has other volumes and paths; omit the mounts, or run \
         this command on that node"
    );
    output::note(format!("creating the container on the node of {name}"));
    *client = client.for_node(&node_id);
    Ok(())
}

/// Returns the ID of the node of the task `name`, unless that is the connected node. If the lookup
/// fails, the connected node reports the missing container.
async fn remote_node(client: &mut Client, name: &str) -> Option<String> {
    let task_id = inspect_container(&mut client.containers, name).await.ok()?.summary?.task_id;
    if task_id.is_empty() {
        return None;
    }

    let request = ListTasksRequest { id_prefix: task_id, omit_specs: true, ..Default::default() };
    let task = client.list(request).await.ok()?.pop()?;
    let info = client.control.get_info(GetInfoRequest {}).await.ok()?.into_inner();
    (task.node_id != info.node_id).then_some(task.node_id)
}
