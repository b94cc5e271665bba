//! Container interfaces: veth pairs, their filters and their persisted state.
//!
//! May depend on `model`, `error` and `kernel`.

pub(crate) mod addressing;
pub(crate) mod antispoof;
mod frame;
pub(crate) mod guard;
pub(crate) mod interface_state;
pub(crate) mod lan;
mod resolver;
pub(crate) mod switch;
pub(crate) mod veth;
