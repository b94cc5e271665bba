//! Decides which cached steps a preview may take from other scopes
//! (docs/internals/builder.md#builds-of-previews).
//!
//! Only the step itself needs a decision. The key of a later step derives from the ID of this
//! step's result, which a preview never gets unless the result is shareable.

use shoal_dockerfile::{Run, Scope};
use shoal_proto::v1::BuildSpec;

use crate::build::run::NetworkMode;

/// Returns the cache scope of the build if it is a preview's.
pub(in crate::build) fn scope(spec: &BuildSpec) -> Option<&str> {
    (!spec.readable_cache_scopes.is_empty()).then_some(&spec.cache_scope)
}

/// Returns whether any build with the same cache key has all that this command gets.
/// `has_private_mount` tells whether it has a secret, an SSH agent or a cache mount.
pub(in crate::build) fn is_shareable(
    run: &Run,
    variables: &Scope,
    network: &NetworkMode,
    has_private_mount: bool,
) -> bool {
    let has_host_access =
        run.insecure || !matches!(network, NetworkMode::Default | NetworkMode::None);
    // A proxy's URL can have a password, and is not in the key.
    let has_proxy = !variables.proxies().is_empty();
    !has_private_mount && !has_host_access && !has_proxy
}
