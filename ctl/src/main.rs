//! `ctl`, Shoal's command-line client. Each command has its own module; they share the agent
//! connection, output formatting and rollout progress.

mod cli;
mod command;
mod host;
mod stream_resume;
mod template;
mod ui;

use std::ffi::OsString;
use std::process::ExitCode;

use shoal_rpc::client;

use command::Cli;
use ui::output;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    shoal_proto::panic_scope::abort_outside_calls();
    shoal_files::platform::tolerate_missing_proc();
    let cli = match Cli::parse_args(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            // If printing fails, the exit code still signals the error.
            let _ = error.print();
            return ExitCode::from(usage_exit_code(error.exit_code()));
        }
    };
    output::COMMAND_NAME.get_or_init(|| command_name);
    match command::run(cli).await {
        Ok(code) => code,
        Err(error) if output::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            output::print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// Returns the command that the arguments name, such as `stack rm`.
fn command_name() -> String {
    let words: Vec<OsString> = std::env::args_os().collect();
    cli::unsupported::command(&words)
}

/// Returns the exit code for a usage error. `run` uses Docker's 125, because 2 could be the
/// container's exit code.
fn usage_exit_code(code: i32) -> u8 {
    match code {
        2 if command_name() == "run" => 125,
        code => u8::try_from(code).unwrap_or(2),
    }
}
