//! Stacks as store objects.

use std::sync::Arc;

use shoal_proto::StackId;
use shoal_proto::v1::StackSpec;

use super::Meta;
use super::network::Network;

impl Stack {
    /// Returns whether the stack is rolled back if its `rollout` fails or is stopped.
    pub(crate) fn undoes_failure_of(&self, rollout: &shoal_proto::v1::StackRollout) -> bool {
        let wants_rollback = rollout.options.is_some_and(|options| options.rollback_on_failure)
            && rollout.previous_revision != 0;
        let is_image_update = !rollout.images.is_empty();
        (wants_rollback || is_image_update) && !self.removing
    }

    /// Returns whether the stack is active and declares `network` as non-external.
    #[must_use]
    pub fn declares(&self, network: &Network) -> bool {
        !self.removing
            && self.spec.networks.iter().any(|declared| {
                !declared.external
                    && declared.spec.as_ref().is_some_and(|spec| spec.name == network.spec.name)
            })
    }

    /// Returns whether the stack exists only because objects are labeled with its name.
    #[must_use]
    pub fn is_implicit(&self) -> bool {
        self.revision == 0
    }
}

/// A group of services and networks that are deployed together.
#[derive(Debug, Clone, PartialEq)]
pub struct Stack {
    /// The stack ID.
    pub id: StackId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The most recently deployed spec.
    pub spec: Arc<StackSpec>,
    /// Number of the latest revision, starting at 1, or 0 for an implicit stack.
    pub revision: u64,
    /// Whether the stack is being removed. It is deleted after its services.
    pub removing: bool,
    /// Host names and ports that the stack owns but does not use. The store adds them.
    pub reserved: shoal_proto::v1::StackReservations,
    /// The latest deploy or rollback. See [`crate::operation::stack_rollout`].
    pub rollout: Option<shoal_proto::v1::StackRollout>,
    /// Set while the published ports and routes are closed. See [`crate::rules::cutover`].
    pub cutover: Option<shoal_proto::v1::StackCutover>,
    /// The maintenance pages of the routes. See [`crate::ingress::maintenance`].
    pub maintenance: Vec<shoal_proto::v1::Maintenance>,
    /// The user and time of each change, oldest first. See [`crate::stack::history::markers`].
    pub markers: Vec<shoal_proto::v1::StackMarker>,
}
