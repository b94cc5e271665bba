//! Handlers of the `Stats` service. They report this node's share; the daemon's router adds up
//! the shares of all nodes.

use shoal_proto::v1;
use shoal_proto::v1::stats_server::Stats;
use tonic::{Request, Response};

use super::{Reply, reply};
use crate::node::network_paths;
use crate::ops::usage::UsageMonitor;
use crate::standalone::StandaloneContainers;

/// The `Stats` gRPC service.
pub struct StatsApi {
    /// The source of usage samples.
    pub usage: UsageMonitor,
    /// The containers of the node that is checked.
    pub standalone: StandaloneContainers,
}

#[tonic::async_trait]
impl Stats for StatsApi {
    async fn get_usage(&self, _: Request<v1::GetUsageRequest>) -> Reply<v1::GetUsageResponse> {
        reply(self.usage.current().await)
    }

    async fn get_usage_history(
        &self,
        request: Request<v1::GetUsageHistoryRequest>,
    ) -> Reply<v1::GetUsageHistoryResponse> {
        reply(self.usage.history(request.into_inner()).await)
    }

    async fn check_network(
        &self,
        request: Request<v1::CheckNetworkRequest>,
    ) -> Reply<v1::CheckNetworkResponse> {
        let paths = network_paths::check(self.standalone.node(), &request.get_ref().node).await;
        Ok(Response::new(v1::CheckNetworkResponse { paths, ..Default::default() }))
    }

    async fn check_nodes(
        &self,
        _: Request<v1::CheckNodesRequest>,
    ) -> Reply<v1::CheckNodesResponse> {
        let findings = crate::check::node(&self.standalone).await;
        let checked_at = Some(std::time::SystemTime::now().into());
        let nodes = vec![v1::NodeCheck { findings, checked_at, ..Default::default() }];
        Ok(Response::new(v1::CheckNodesResponse { nodes, node_errors: Vec::new() }))
    }

    async fn get_route_traffic(
        &self,
        _: Request<v1::GetRouteTrafficRequest>,
    ) -> Reply<v1::GetRouteTrafficResponse> {
        let routes = self.usage.route_traffic().await;
        Ok(Response::new(v1::GetRouteTrafficResponse { routes, node_errors: Vec::new() }))
    }
}
