//! Metrics, alerts and log shipping.

mod alerts;
mod log_retention;
mod log_shipping;
mod metrics;
mod notifications;
mod stack_filter;
