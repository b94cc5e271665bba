//! Reports the ingress's answers for the services that the leader watches.

use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use shoal_engine::Node;
use shoal_proto::v1::{TrafficReport, TrafficWatch};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the reports for `watch`: one at once, and then one per [`REPORT_INTERVAL`]. The stream
/// never ends, and a slow proxy delays nothing else in the session.
pub(super) fn reports(node: &Node, watch: TrafficWatch) -> BoxStream<'_, TrafficReport> {
    if watch.trials.is_empty() {
        return Box::pin(stream::pending());
    }
    Box::pin(async_stream::stream! {
        loop {
            let report = node.ingress.traffic(watch.clone()).await;
            if !report.services.is_empty() {
                yield report;
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    })
}
