//! Runs a program that talks to the kernel: its input is one text, its output another.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

/// The largest tables take it a quarter of that.
const LONGEST: Duration = Duration::from_secs(60);

/// How a program ended.
pub(crate) enum Outcome {
    /// What it has printed.
    Done(String),
    /// What it has said on its standard error.
    Refused(String),
}

/// # Errors
/// It can't be run.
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
            // A program that ends before it has read all says why on its standard error.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let Ok(output) = timeout(LONGEST, work).await else {
        let seconds = LONGEST.as_secs();
        return Ok(Outcome::Refused(format!("{program} had not ended after {seconds} s")));
    };
    let output = output?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(match output.status.success() {
        true => Outcome::Done(text(&output.stdout)),
        false => Outcome::Refused(text(&output.stderr)),
    })
}
