//! Building, pulling and distributing images with real agents.

pub(crate) mod builds;
pub(crate) mod cluster_registry;
pub(crate) mod peer_transfer;
mod platforms;
pub(crate) mod pull;
pub(crate) mod registry_auth;
mod repair;
pub(crate) mod replication;
mod save_load;
pub(crate) mod updates;
