//! The manual pages, made of the commands' own definitions.

use std::path::PathBuf;

use clap::{Args, CommandFactory as _};

use crate::command::Cli;

/// Write the manual pages into a folder.
#[derive(Debug, Args)]
pub(crate) struct Manual {
    folder: PathBuf,
}

pub(crate) fn manual(args: &Manual) -> anyhow::Result<()> {
    Ok(clap_mangen::generate_to(Cli::command(), &args.folder)?)
}
