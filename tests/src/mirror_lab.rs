//! Starts the scenarios of tests/tests/mirror/drbd, which run DRBD in two virtual machines.

use std::process::Command;

use crate::workspace_root;

/// Returns the command that runs a scenario, a group of scenarios, or `benchmark` in a new cluster.
/// It uses the release build, unless the caller adds `--binaries`.
#[must_use]
pub fn command(name: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg("-B").arg(workspace_root().join("tests/tests/mirror/drbd/main.py"));
    command.arg(name);
    command
}
