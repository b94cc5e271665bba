//! Parses an upload or a commit in a child process with resource limits, before the agent does.
//!
//! Compose has many ways to multiply its input, and a panic or stack overflow would abort the
//! manager. Parsing is deterministic, so a project that passes the trial is safe to parse again.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use prost::Message;
use rustix::process::{Resource, Rlimit, Signal, setrlimit};
use shoal_proto::v1::StackSource;
use tonic::Status;

use super::source::Upload;
use crate::checkout::{Additions, Checkout};

/// The argument with which the current executable must call [`run`].
pub const SUBCOMMAND: &str = "compose-trial";

const MAX_CPU_SECONDS: u64 = 5;
const STACK_BYTES: usize = 8 << 20;

/// The memory limit of the child process.
#[derive(Debug, Clone)]
pub struct ParserLimit {
    /// The limit.
    pub bytes: u64,
    /// The limit and how to raise it, to follow "must load within" in an error.
    pub description: String,
}

/// Parses the project on stdin, and discards the result. The archive of a commit takes the place of
/// stdout, because a child process inherits no other descriptors.
///
/// # Errors
/// Fails if the limits cannot be set or the input cannot be read.
pub fn run() -> io::Result<()> {
    let max_bytes =
        std::env::args().nth(2).unwrap_or_default().parse().map_err(io::Error::other)?;
    // The soft limit on CPU time sends SIGXCPU, which tells the parent the cause.
    for (resource, soft, hard) in [
        (Resource::Data, max_bytes, max_bytes),
        (Resource::Cpu, MAX_CPU_SECONDS, MAX_CPU_SECONDS + 1),
        (Resource::Core, 0, 0),
    ] {
        setrlimit(resource, Rlimit { current: Some(soft), maximum: Some(hard) })?;
    }

    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input)?;
    let mut rest = input.as_slice();
    let name = String::decode_length_delimited(&mut rest)?;
    let is_commit = bool::decode_length_delimited(&mut rest)?;
    let archive = is_commit.then(|| io::stdout().as_fd().try_clone_to_owned()).transpose()?;
    let additions = Additions::decode_length_delimited(&mut rest)?;
    let source = StackSource::decode(rest)?;

    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let parser = thread.spawn(move || match archive {
        Some(archive) => {
            // Choosing the variables to store parses the env files many times.
            if let Ok((checkout, stack)) = Checkout::parse(&name, source, &additions, archive, None)
            {
                crate::stored_source::capture(&checkout, &stack);
            }
        }
        None => drop(Upload::parse(&name, source)),
    })?;
    parser.join().map_err(|_| io::Error::other("the parser panicked"))
}

/// Blocks until a child process has parsed the upload, or the archive of a `commit`, within the limits.
pub(crate) fn check(
    name: &str,
    source: &StackSource,
    commit: Option<(OwnedFd, &Additions)>,
    limit: &ParserLimit,
) -> Result<(), Status> {
    let failed =
        |error: io::Error| Status::resource_exhausted(format!("cannot run the parser: {error}"));
    let (archive, additions) = commit.unzip();
    let additions = additions.cloned().unwrap_or_default().encode_length_delimited_to_vec();
    let is_commit = archive.is_some().encode_length_delimited_to_vec();
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(SUBCOMMAND)
        .arg(limit.bytes.to_string())
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(archive.map_or_else(Stdio::null, Stdio::from))
        .stderr(Stdio::null());
    let mut child = command.spawn().map_err(failed)?;

    let input = [
        name.to_owned().encode_length_delimited_to_vec(),
        is_commit,
        additions,
        source.encode_to_vec(),
    ]
    .concat();
    let is_sent = child.stdin.take().is_some_and(|mut stdin| stdin.write_all(&input).is_ok());
    let status = child.wait().map_err(failed)?;
    if status.success() && is_sent {
        return Ok(());
    }

    let mut message =
        format!("the project is too complex: it must load within {MAX_CPU_SECONDS} s of CPU time");
    if status.signal() != Some(Signal::XCPU.as_raw()) {
        message = format!("{message} and {}", limit.description);
    }
    Err(Status::invalid_argument(message))
}
