//! gRPC handlers for this node's containers, images, volumes and builds, and for unlocking.
//!
//! Handlers translate between API messages and `engine` calls. They must not depend on `server`.

pub(super) mod builds;
pub(super) mod containers;
pub(super) mod disk_usage;
pub(super) mod images;
pub(super) mod unlock;
pub(super) mod volumes;
