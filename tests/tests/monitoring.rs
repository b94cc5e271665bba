//! Metrics, alerts and log shipping.

mod alerts;
mod log_retention;
mod log_shipping;
mod metrics;
mod node_check;
mod notifications;
mod stack_filter;
