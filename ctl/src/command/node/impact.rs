//! Shows how draining or removing a node affects data and services, and requires consent.

use shoal_proto::StatusExt;
use shoal_proto::v1::{
    ErrorReason, GetNodeImpactRequest, ListServicesRequest, Node, NodeImpact, RemoveNodeRequest,
    UpdateNodeRequest,
};
use tonic::Status;

use crate::client::Client;
use crate::command::volume::records;
use crate::ui::confirm::{accept, accept_risk, list};
use crate::ui::output;

pub(super) async fn load(client: &mut Client, node: &str) -> Result<NodeImpact, Status> {
    let request = GetNodeImpactRequest { node: node.to_owned() };
    Ok(client.control.get_node_impact(request).await?.into_inner())
}

fn print(impact: &NodeImpact, data_heading: &str) {
    list(data_heading, impact.volumes.iter().map(records::describe));
    list("Services that cannot move and will be down", impact.pinned_services.clone());
    let tasks = impact.anonymous_volume_tasks.clone();
    list("Tasks that leave their anonymous volumes behind", tasks);
}

/// Prints the consequences of a drain. Returns whether the user has accepted any, and fails if the
/// user does not.
pub(super) async fn confirm_drain(
    client: &mut Client,
    node: &str,
    force: bool,
) -> anyhow::Result<bool> {
    let mut impact = load(client, node).await?;
    impact.volumes.retain(|record| !impact.switching_volumes.contains(&record.name));
    list("Mirrored volumes that switch to their standby", impact.switching_volumes.clone());
    print(&impact, &format!("Data that stays on node {node}"));
    list("Mirrored volumes that are not ready for the drain", impact.drain_risks.clone());
    let standbys = impact.standby_volumes.iter().map(|record| &record.name);
    list(
        &format!("Mirrored volumes that keep their standby on {node}"),
        standbys.chain(&impact.switching_volumes).cloned(),
    );

    if impact.pinned_services.is_empty()
        && impact.anonymous_volume_tasks.is_empty()
        && impact.drain_risks.is_empty()
    {
        return Ok(force);
    }
    if !force && impact.volumes.iter().any(|record| !records::is_path(record) && !record.per_node) {
        output::note(format!("To move the volumes, run \"ctl node drain {node} --move-volumes\"."));
    }

    let action = format!("drain node {node}");
    match impact.anonymous_volume_tasks.is_empty() {
        true => accept(&action, force)?,
        false => accept_risk(&action, force)?,
    }
    Ok(true)
}

/// Updates a node, and returns it. Requires consent if a demotion ends the protection of mirrored volumes.
pub(super) async fn update(
    client: &mut Client,
    request: UpdateNodeRequest,
    force: bool,
) -> anyhow::Result<Node> {
    let response = match client.control.update_node(request.clone()).await {
        Err(status) if status.reason() == ErrorReason::DataAtRisk => {
            output::note(format!("warning: {}", status.message()));
            accept(&format!("update node {}", request.node), force)?;
            client.control.update_node(UpdateNodeRequest { accept_impact: true, ..request }).await?
        }
        updated => updated?,
    };
    Ok(response.into_inner().node.unwrap_or_default())
}

/// Removes a node after printing the consequences. Requires consent if data becomes unreachable.
pub(super) async fn remove(client: &mut Client, node: &str, force: bool) -> anyhow::Result<()> {
    let impact = load(client, node).await?;
    print(&impact, &format!("Data that becomes unreachable without node {node}"));
    let standbys = impact.standby_volumes.iter().map(records::describe);
    list("Mirrored volumes that are unprotected until they have a new standby", standbys);
    if !impact.pinned_services.is_empty() {
        output::note(
            "Tasks wait for their data until you run \"ctl node reclaim\", or \"ctl volume \
             restore\", \"adopt\" or \"reset\".",
        );
    }

    // A compromised node may have reported these stops before its tasks moved.
    for summary in client.list(ListServicesRequest::default()).await? {
        if summary.counts.is_some_and(|counts| counts.stopped > 0) {
            let name = summary.service.unwrap_or_default().spec.unwrap_or_default().name;
            output::note(format!(
                "Service {name} has stopped containers. Those on other nodes stay stopped until \
                 you run \"ctl service start {name}\"."
            ));
        }
    }

    let request = |accept_impact| RemoveNodeRequest { node: node.to_owned(), force, accept_impact };
    match client.control.remove_node(request(false)).await {
        Err(status) if status.reason() == ErrorReason::DataAtRisk => {
            accept(&format!("remove node {node}"), force)?;
            client.control.remove_node(request(true)).await?
        }
        removed => removed?,
    };
    Ok(())
}
