//! `agent`: the daemon on each node. It runs containers, and on managers the control plane.

#[cfg(not(panic = "unwind"))]
compile_error!("the agent needs panic = \"unwind\", or a panic in one call would end it");

mod api;
mod check;
mod cluster;
mod config;
mod daemon;
mod distribution;
mod git_runner;
mod host;
mod metrics;
mod server;
mod session;

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::{CommandFactory as _, Parser};
use shoal_deploy::upload::trial;

use config::{Arguments, hide_secret_args};
use daemon::Exit;
use host::logging;

/// How long an unused blocking thread is kept. Periodic jobs use the idle threads in rotation, so a
/// longer timeout keeps the threads of a burst alive, with their stacks and allocator caches.
const IDLE_THREAD_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of blocking threads, which start on demand. A transfer such as `ctl save` holds
/// one while it waits for its client, so this exceeds the number of calls that the listeners admit.
/// With none left, `block_in_place` would stall a worker's other tasks, including the heartbeat.
const MAX_BLOCKING_THREADS: usize = 16_384;

fn main() -> ExitCode {
    shoal_proto::panic_scope::abort_outside_calls();

    // Shims and the proxies run this same binary, so these calls must precede the rest.
    shoal_runtime::run_if_shim();
    let confine = |profile: &str| shoal_runtime::confine(profile).map_err(std::io::Error::other);
    shoal_network::run_if_proxy(confine);
    shoal_network::run_if_keeper(confine);
    shoal_ingress::run_if_proxy(confine);
    if std::env::args_os().nth(1).is_some_and(|argument| argument == trial::SUBCOMMAND) {
        return trial::run().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    // Do not inherit the umask: sockets exist before their mode is set, and containers start with
    // this umask, as in runc.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    if std::env::args_os().nth(1).is_some_and(|argument| argument == check::sandbox::SUBCOMMAND) {
        return check::sandbox::main().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let arguments = Arguments::parse();
    if let Some(error) = hide_secret_args::hide_secrets() {
        let error = anyhow::Error::from(error).context(
            "cannot hide the token or key from other users on this host; pass it as SHOAL_JOIN_TOKEN \
             or SHOAL_UNLOCK_KEY instead",
        );
        print_error(&error);
        return ExitCode::FAILURE;
    }
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

#[allow(clippy::print_stderr)] // fatal errors must be visible without logging
fn print_error(error: &anyhow::Error) {
    eprintln!("agent: {error:#}");
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    if arguments.manual {
        return Ok(clap_mangen::Man::new(Arguments::command())
            .section("8")
            .render(&mut std::io::stdout())?);
    }
    if arguments.detach_shims {
        // Elsewhere, this would empty the cgroup of an unrelated service (systemd.exec(5)).
        let is_stopping = std::env::var_os("SERVICE_RESULT").is_some();
        anyhow::ensure!(is_stopping, "--detach-shims works only in ExecStopPost= of a service");
        return Ok(shoal_runtime::detach_from_service()?);
    }
    if arguments.forget_data_dir {
        return host::data_record::forget(&arguments.resolve()?);
    }
    if arguments.wait_for_data_dir {
        let config = arguments.resolve()?;
        return tokio::runtime::Runtime::new()?
            .block_on(daemon::startup::wait_for_data_dir(&config));
    }

    if let Err(error) = shoal_runtime::check_kernel() {
        // No container can be running, and the package must remain removable.
        return if arguments.end_containers { Ok(()) } else { Err(error.into()) };
    }
    if arguments.end_containers && shoal_engine::check::is_in_user_namespace() {
        // The agent cannot have started a container here either.
        return Ok(());
    }
    shoal_runtime::set_inherited_fds_cloexec()?;
    if arguments.check {
        return check::run(&arguments.resolve()?);
    }

    let ends_containers = arguments.end_containers;
    match run_daemon(arguments.resolve()?, ends_containers)? {
        Exit::Stop => Ok(()),
        // The process ID stays the same, so this works with and without a service manager.
        Exit::Restart => {
            let error =
                Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec();
            Err(anyhow::Error::from(error)
                .context("cannot restart; start the agent to complete the restore"))
        }
    }
}

/// Runs the agent until it stops, or with `ends_containers` only stops all containers.
fn run_daemon(config: config::Config, ends_containers: bool) -> anyhow::Result<Exit> {
    logging::init(&config.log)?;
    shoal_runtime::configure_heap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_keep_alive(IDLE_THREAD_TIMEOUT)
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .enable_all()
        .build()?;
    runtime.spawn(host::heap::keep_trimmed());

    let result = match ends_containers {
        true => runtime.block_on(daemon::uninstall::end_containers(&config)).map(|()| Exit::Stop),
        false => runtime.block_on(daemon::run(config)),
    };
    // Do not wait for blocking work such as unpacking a large image.
    runtime.shutdown_background();
    result
}
