//! Pulls, pushes and tag resolution, using registries, mirrors and peer nodes.
//!
//! May depend on every module of this crate except `build`.

mod authorize;
mod check_tag;
mod create_index;
mod inspect;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod resolve;
pub(crate) mod source_chain;
