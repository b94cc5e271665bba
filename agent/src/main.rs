//! `agent`: the daemon on each node. It runs containers, and on managers the control plane.

mod api;
mod cluster;
mod config;
mod daemon;
mod distribution;
mod engine;
mod host;
mod server;
mod session;

use std::process::ExitCode;

use clap::{CommandFactory as _, Parser};

use config::{Arguments, hide_secret_args};
use host::logging;

fn main() -> ExitCode {
    // Shims and the proxy are copies of this program: nothing may come before this.
    shoal_runtime::run_if_shim();
    shoal_network::run_if_proxy(|profile| {
        shoal_runtime::confine(profile).map_err(std::io::Error::other)
    });
    // Whoever has started it: a socket is made before its rights are set, and containers begin with this one, as with runc.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let arguments = Arguments::parse();
    if let Some(error) = hide_secret_args::hide_secrets() {
        let error = anyhow::Error::from(error).context(
            "the token or key can't be hidden from others on this host; give it as SHOAL_TOKEN or SHOAL_UNLOCK_KEY",
        );
        complain(&error);
        return ExitCode::FAILURE;
    }
    let kept = shoal_runtime::keep_descriptors().map_err(anyhow::Error::from);
    match kept.and_then(|()| run(arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(&error);
            ExitCode::FAILURE
        }
    }
}

#[allow(clippy::print_stderr)] // the one line that a person who started it by hand must see
fn complain(error: &anyhow::Error) {
    eprintln!("agent: {error:#}");
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    if arguments.manual {
        return Ok(clap_mangen::Man::new(Arguments::command())
            .section("8")
            .render(&mut std::io::stdout())?);
    }
    let ends_containers = arguments.end_containers;
    let config = arguments.resolve()?;
    logging::begin(&config.log)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let result = match ends_containers {
        true => runtime.block_on(daemon::end_containers(&config)),
        false => runtime.block_on(daemon::run(config)),
    };
    // Blocking work that is under way (a long download's unpacking) does not hold up the end.
    runtime.shutdown_background();
    result
}
