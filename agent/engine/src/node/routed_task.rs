//! The inputs of the checks on a local task's routed ports.

use std::net::Ipv4Addr;
use std::sync::Arc;

use shoal_proto::v1::{HttpRoute, ServiceFrontend};

/// A local task that HTTP routes forward to.
#[derive(Clone, PartialEq)]
pub(crate) struct RoutedTask {
    pub(crate) service: Arc<ServiceFrontend>,
    pub(crate) spec_version: u64,
    /// The address to which the proxies connect.
    pub(crate) address: Option<Ipv4Addr>,
    /// Whether the task is in the node's network namespace.
    pub(crate) is_on_host: bool,
}

impl RoutedTask {
    /// Returns the service's routes, with the ports on which this task gets their requests.
    pub(crate) fn routes(&self) -> &[HttpRoute] {
        self.service.routes_to(self.spec_version)
    }
}
