//! Metrics, alerts and log shipping.

mod metrics;
