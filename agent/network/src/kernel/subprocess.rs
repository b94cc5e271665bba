//! Runs firewall binaries with text on stdin and captures their output.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

/// Timeout for one command. The largest rulesets need about a quarter of it.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Result of a command.
pub(crate) enum Outcome {
    /// The command succeeded. Holds its stdout.
    Success(String),
    /// The command failed or timed out. Holds its stderr or a timeout message.
    Failure(String),
}

/// Runs `program` with `input` on stdin and waits for it to exit.
///
/// # Errors
///
/// Returns an error if the process cannot be started.
pub(crate) async fn run(program: &str, args: &[&str], input: &str) -> io::Result<Outcome> {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let work = async {
        if let Some(mut stdin) = child.stdin.take() {
            // If the process exits before reading all input, its stderr has the reason.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let Ok(output) = timeout(COMMAND_TIMEOUT, work).await else {
        let seconds = COMMAND_TIMEOUT.as_secs();
        return Ok(Outcome::Failure(format!("{program} timed out after {seconds} s")));
    };
    let output = output?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(match output.status.success() {
        true => Outcome::Success(text(&output.stdout)),
        false => Outcome::Failure(text(&output.stderr)),
    })
}
