//! This node's cluster membership: joining, certificates, its role and the known managers.
//!
//! May depend on `host` and `config`.

pub(crate) mod managers;
pub(crate) mod membership;
pub(crate) mod role;
