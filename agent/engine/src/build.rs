//! Runs the commands of [`shoal_image`] builds in containers on this node.

mod run;
mod ssh;

pub use run::CommandRunner;
