//! Metrics, alerts and log shipping.
