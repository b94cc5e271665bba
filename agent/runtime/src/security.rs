//! Process confinement: AppArmor profiles, capabilities and seccomp filters.
//!
//! Must not depend on `init`, `shim` or `runtime`.

pub(crate) mod apparmor;
pub mod capability;
pub(crate) mod seccomp;
