//! Handlers of the `Stats` service. They report this node's share; `route::fan_out` adds up the
//! shares of all nodes.

use shoal_proto::v1;
use shoal_proto::v1::stats_server::Stats;
use tonic::{Request, Response};

use super::{Reply, reply};
use crate::engine::ops::usage::UsageMonitor;

/// The `Stats` gRPC service.
pub(crate) struct StatsApi(pub(crate) UsageMonitor);

#[tonic::async_trait]
impl Stats for StatsApi {
    async fn get_usage(&self, _: Request<v1::GetUsageRequest>) -> Reply<v1::GetUsageResponse> {
        reply(self.0.current().await)
    }

    async fn get_usage_history(
        &self,
        request: Request<v1::GetUsageHistoryRequest>,
    ) -> Reply<v1::GetUsageHistoryResponse> {
        reply(self.0.history(request.get_ref()))
    }

    async fn get_route_traffic(
        &self,
        _: Request<v1::GetRouteTrafficRequest>,
    ) -> Reply<v1::GetRouteTrafficResponse> {
        let routes = self.0.route_traffic().await;
        Ok(Response::new(v1::GetRouteTrafficResponse { routes, node_errors: Vec::new() }))
    }
}
