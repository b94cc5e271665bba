//! The messages of BuildKit's API, with only the fields that Shoal uses. Paths refer to
//! moby/buildkit.

pub(super) mod control;
pub(super) mod gateway;
pub(super) mod llb;
pub(super) mod status;
pub(super) mod worker;
