//! Collects the results of the nodes' path probes.

use std::time::Duration;

use shoal_core::rules::host_firewall;
use shoal_core::rules::network_path::{self, MAX_PROBED_PEERS};
use shoal_proto::v1::{CheckNetworkRequest, CheckNetworkResponse};
use shoal_rpc::client::ALL_NODES;
use tonic::Status;

use super::{Call, Selection, Target};

/// How long a node may take to probe its paths.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

impl Call {
    pub(super) async fn check_network(
        &self,
        request: CheckNetworkRequest,
    ) -> Result<CheckNetworkResponse, Status> {
        let store = self.store().await?;
        let focus = match self.select_in(&store, &request.node)? {
            Selection::One(node) => Some(node.id),
            Selection::Several(_) => None,
        };
        let node = focus.map(|id| id.to_string()).unwrap_or_default();
        let mut paths = Vec::new();
        let merge = |source: &Target, share: CheckNetworkResponse| {
            let is_focus = focus == Some(source.id);
            let limit = if is_focus { store.nodes().count() } else { MAX_PROBED_PEERS };
            let share = share.paths.into_iter().take(limit);
            paths.extend(share.filter_map(|path| network_path::describe(&store, source.id, path)));
            Ok(())
        };
        let request = |_: &Target| CheckNetworkRequest { node: node.clone() };
        let all = self.select_in(&store, ALL_NODES)?;
        let node_errors = self.gather(all, PROBE_TIMEOUT, request, merge).await?;
        paths.sort_by_cached_key(|path| (path.source_name.clone(), path.target_name.clone()));
        let nodes = store.nodes().filter(|node| focus.is_none_or(|id| id == node.id));
        let firewall_errors =
            nodes.flat_map(|node| host_firewall::container_errors(node)).collect();
        Ok(CheckNetworkResponse { paths, node_errors, firewall_errors })
    }
}
