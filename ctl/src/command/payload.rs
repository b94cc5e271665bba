//! `ctl secret` and `ctl config`: what the two have in common, which is all but their words.

mod inspect;
mod modify;

pub(super) use inspect::{Inspect, Ls, inspect, ls};
pub(super) use modify::{Create, Remove, Update, create, remove, update};
