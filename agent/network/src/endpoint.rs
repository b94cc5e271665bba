//! Container interfaces: veth pairs, their anti-spoofing filters and their persisted state.
//!
//! May depend on `model`, `error` and `kernel`.

pub(crate) mod antispoof;
pub(crate) mod interface_state;
pub(crate) mod veth;
