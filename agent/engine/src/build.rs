//! Runs the commands of [`shoal_image`] builds in containers on this node.

mod run;
mod ssh;

pub(crate) use run::CommandRunner;
