//! State that the shim and the init process share while a container starts: settings,
//! namespaces and mount locking.
//!
//! Must not depend on `shim` or `init`.

pub(crate) mod held_socket;
pub(crate) mod mount_lock;
pub(crate) mod namespace_fds;
pub(crate) mod settings;
pub(crate) mod signals;
pub(crate) mod user_namespace;
