//! Image distribution within the cluster: the built-in registry and peer-to-peer transfers.
//!
//! May depend on `engine` and the layers below it.

pub(crate) mod image_p2p;
pub(crate) mod registry;
