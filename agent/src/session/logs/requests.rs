//! Finds the request logs that a subscription selects.

use std::time::SystemTime;

use shoal_engine::Node;
use shoal_proto::api::request_log::RequestSelector;
use shoal_proto::v1::LogSubscription;
use shoal_runtime::LogQuery;

use super::merged::{Source, share_tail};

/// Returns the logs of the subscription's `request_services`. Those of one service share a tail.
pub(super) async fn sources(
    node: &Node,
    subscription: &LogSubscription,
    query: &LogQuery,
) -> Vec<Source> {
    let filter = subscription.options.as_ref().and_then(|options| options.requests.as_ref());
    // The leader has validated the filter.
    let Some(Ok(selector)) = filter.map(RequestSelector::new) else { return Vec::new() };

    let mut all = Vec::new();
    for (id, name) in &subscription.request_services {
        let Ok(service) = id.parse() else { continue };
        let logs = node.request_logs.select(service, &selector, query).into_iter();
        let mut sources = Vec::from_iter(logs.map(|(path, query)| Source {
            task: id.clone(),
            service: name.clone(),
            slot: 0,
            path,
            query,
            start: SystemTime::UNIX_EPOCH,
            end: SystemTime::now(),
        }));
        if let Some(lines) = query.tail {
            share_tail(&mut sources, lines).await;
        }
        all.extend(sources);
    }
    all
}
