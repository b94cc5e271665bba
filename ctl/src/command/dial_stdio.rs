//! Implements `ctl dial-stdio`, which `ssh://` connections run on the remote host.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;

use crate::cli::connection::variable;
use crate::client::{DEFAULT_HOST, open_socket};

/// Connect standard input and output to the agent's socket.
#[derive(Debug, Args)]
pub(crate) struct DialStdio {
    /// Path of the socket [default: from SHOAL_HOST, else /run/shoal/shoal.sock]
    path: Option<String>,
}

impl DialStdio {
    /// Relays until either side closes. Ignores the current context, because the client asked for
    /// this host.
    pub(super) async fn run(&self) -> anyhow::Result<ExitCode> {
        let host = variable("SHOAL_HOST").unwrap_or_else(|| DEFAULT_HOST.to_owned());
        let path = self.path.as_deref().or(host.strip_prefix("unix://"));
        let path = path.context("SHOAL_HOST on the remote host must be a unix:// URL")?;
        let socket = open_socket(path).await?.into_std()?;
        socket.set_nonblocking(false)?;
        let requests = socket.try_clone()?;
        // The thread is detached, because a read from stdin cannot be canceled.
        std::thread::spawn(move || {
            relay(io::stdin(), &requests);
            requests.shutdown(Shutdown::Both)
        });
        // `Stdout` would buffer by lines.
        relay(socket, File::from(io::stdout().as_fd().try_clone_to_owned()?));
        Ok(ExitCode::SUCCESS)
    }
}

/// Copies until the end or an error, which the client reports. `io::copy` would use splice(2),
/// which locks the pipe while it waits for the socket.
fn relay(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
}
