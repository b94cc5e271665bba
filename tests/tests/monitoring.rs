//! Metrics, alerts and log shipping.

mod alerts;
mod host_problems;
mod journald;
mod log_retention;
mod log_search;
mod log_shipping;
mod metrics;
mod node_check;
pub(crate) mod notifications;
pub(crate) mod ntfy;
mod oom_kills;
mod outage_alerts;
mod path_alert;
mod quorum_alert;
mod stack_filter;
