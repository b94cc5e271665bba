//! Builds: what [`shoal_image`] solves, with this node's containers for the commands.

mod run;
mod ssh;

pub(crate) use run::Commands;
