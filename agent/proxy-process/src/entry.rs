//! The entry point of a proxy process.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::net::UnixListener;

use crate::privileges;

/// Applies a seccomp profile in Docker's format to the calling process.
pub type Confine = fn(&str) -> io::Result<()>;

/// The identity and restrictions of a kind of proxy process.
#[derive(Debug, Clone, Copy)]
pub struct Profile {
    /// `argv[0]` and name of the process.
    pub name: &'static str,
    /// Its GID, and its UID if a random UID is not available.
    pub id: u32,
    /// Its seccomp profile in Docker's format.
    pub seccomp: &'static str,
    /// Whether it inherits the agent's protection from the OOM killer.
    pub is_oom_protected: bool,
    /// Whether it keeps `CAP_NET_ADMIN` and `CAP_NET_RAW`.
    pub configures_network: bool,
}

impl Profile {
    /// Returns whether this process was started under the profile's name.
    #[must_use]
    pub fn is_selected(self) -> bool {
        std::env::args_os().next().is_some_and(|name| name == self.name)
    }

    /// Returns unless this process was started under the profile's name. Otherwise drops
    /// privileges, calls `run` with the control socket and exits. Must be called first in `main`.
    pub fn run_if_selected(
        self,
        confine: Confine,
        run: impl FnOnce(UnixListener) -> io::Result<()>,
    ) {
        if !self.is_selected() {
            return;
        }
        let result = self.prepare(confine).and_then(run);
        if let Err(error) = &result {
            // The parent agent logs stderr, if it is still running.
            let _ = writeln!(io::stderr(), "{error}");
        }
        std::process::exit(result.is_err().into())
    }

    /// Detaches from the agent, drops privileges and returns the control socket.
    fn prepare(self, confine: Confine) -> io::Result<UnixListener> {
        // Close descriptors leaked by the agent or its libraries, because the proxy outlives it.
        let open = fs::read_dir("/proc/self/fd")?.flatten();
        let open = open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
        for inherited in open.filter(|number| *number > 2).collect::<Vec<_>>() {
            // The descriptor used to list the directory is already closed.
            let _ = nix::unistd::close(inherited);
        }
        let agents = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
        nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
        agents.set_nonblocking(true)?;
        // Detach from the agent's terminal and its signals. The process is not a session leader yet.
        let _ = rustix::process::setsid();
        rustix::thread::set_name(&CString::new(self.name)?)?;
        if !self.is_oom_protected {
            // This may fail if the inherited value is positive, which gives no protection either.
            let _ = fs::write("/proc/self/oom_score_adj", "0");
        }
        match self.configures_network {
            true => privileges::keep_network_privileges(self.id)?,
            false => privileges::drop_privileges(self.id)?,
        }
        confine(self.seccomp)?;
        Ok(agents)
    }
}
