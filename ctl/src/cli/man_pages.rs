//! Generates man pages from the command definitions.

use std::path::PathBuf;

use clap::{Args, CommandFactory as _};

use crate::command::Cli;

/// Write the man pages to a directory.
#[derive(Debug, Args)]
pub(crate) struct Manual {
    dir: PathBuf,
}

pub(crate) fn manual(args: &Manual) -> anyhow::Result<()> {
    Ok(clap_mangen::generate_to(Cli::command(), &args.dir)?)
}
