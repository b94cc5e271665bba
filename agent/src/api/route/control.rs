//! The control API on the local socket. Managers serve it, and other nodes return an error that
//! names the managers.

use http::{Request, Response};
use shoal_core::node::{REJOIN_HINT, RESET_HINT};
use shoal_proto::StatusExt;
use shoal_proto::v1::ErrorReason;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;

use crate::cluster::managers::Managers;
use crate::cluster::role::{Role, RoleHandle};

/// Routes control requests according to the node's role. Clones share state.
#[derive(Clone)]
pub(crate) struct Control {
    role: RoleHandle,
    managers: Managers,
    /// This node's name.
    node: String,
}

impl Control {
    pub(crate) fn new(role: RoleHandle, managers: Managers, node: String) -> Self {
        Self { role, managers, node }
    }

    pub(super) async fn serve(self, request: Request<Body>) -> Response<Body> {
        match self.role.current().await {
            Role::Manager(running) => match running.control.clone().oneshot(request).await {
                Ok(response) => response,
                Err(never) => match never {},
            },
            Role::Worker | Role::Unknown if self.managers.is_removed() => refuse(
                ErrorReason::NodeRemoved,
                format!(
                    "this node was removed from the cluster, or the cluster was recovered without \
                     it; to join again, {RESET_HINT}; {REJOIN_HINT}"
                ),
            ),
            Role::Worker | Role::Unknown => {
                let managers = self.managers.addresses().join(", ");
                refuse(
                    ErrorReason::NotManager,
                    format!(
                        "this node is a worker: run this command on a manager ({managers}), or run \
                     \"ctl node promote {}\" there to make it a manager; only local images and \
                     standalone containers can be managed here",
                        self.node
                    ),
                )
            }
            Role::Locked => refuse(
                ErrorReason::ManagerLocked,
                "this manager is locked: unlock it with \"ctl cluster unlock\"; the key is shown \
                 by \"ctl cluster unlock-key\" on a running manager"
                    .to_owned(),
            ),
        }
    }
}

fn refuse(reason: ErrorReason, message: String) -> Response<Body> {
    Status::failed_precondition(message).with_reason(reason).into_http()
}
