//! The inputs of the checks on a local task's routed ports.

use std::net::Ipv4Addr;
use std::sync::Arc;

use shoal_proto::v1::ServiceFrontend;

/// A local task that HTTP routes forward to.
#[derive(Clone, PartialEq)]
pub(crate) struct RoutedTask {
    pub(crate) service: Arc<ServiceFrontend>,
    /// The address to which the proxies connect.
    pub(crate) address: Option<Ipv4Addr>,
    /// Whether the task is in the node's network namespace.
    pub(crate) is_on_host: bool,
}
