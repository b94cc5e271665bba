//! Shared implementation of `ctl secret` and `ctl config`, which differ only in their help text.

mod inspect;
mod modify;

pub(super) use inspect::{Inspect, Ls, inspect, ls};
pub(super) use modify::{Create, Remove, Update, create, remove, update};
