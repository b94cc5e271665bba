//! Selects the routes for the tasks of an earlier spec version.

use crate::v1::{HttpRoute, ServiceFrontend};

impl ServiceFrontend {
    /// Returns the routes with the ports on which the tasks of `spec_version` get their requests.
    #[must_use]
    pub fn routes_to(&self, spec_version: u64) -> &[HttpRoute] {
        match self.former_routes.iter().find(|former| former.spec_version == spec_version) {
            Some(former) => &former.routes,
            None => &self.routes,
        }
    }
}
