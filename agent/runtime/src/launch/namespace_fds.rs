//! Passes other containers' namespaces from the agent to a new container's init. They are sent as
//! descriptors, because a /proc path would be unsafe if the agent's PID were reused.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use crate::sys;

const ENTERED: u8 = b'e';
const PIDS: u8 = b'p';
const PROCESSES: u8 = b'P';
const SHARED_MEMORY: u8 = b'M';
const USER: u8 = b'U';
const END: u8 = b'.';

/// The namespaces that a container shares with other containers.
#[derive(Debug, Default)]
pub(crate) struct SharedNamespaces {
    /// Namespaces that are joined first: network, IPC, UTS and cgroup.
    pub(crate) entered: Vec<File>,
    /// The PID namespace in which the command is created.
    pub(crate) pids: Option<File>,
    /// A mount namespace that contains that PID namespace's /proc.
    pub(crate) processes: Option<File>,
    /// The mount namespace that contains the shared /dev/shm.
    pub(crate) shared_memory: Option<File>,
    /// The user namespace that is joined instead of a new one.
    pub(crate) user: Option<File>,
}

impl SharedNamespaces {
    pub(crate) fn send(&self, mut shim: &UnixStream) -> io::Result<()> {
        for (kind, namespaces) in [
            (ENTERED, self.entered.as_slice()),
            (PIDS, self.pids.as_slice()),
            (PROCESSES, self.processes.as_slice()),
            (SHARED_MEMORY, self.shared_memory.as_slice()),
            (USER, self.user.as_slice()),
        ] {
            namespaces
                .iter()
                .try_for_each(|namespace| sys::send_descriptor(shim, kind, namespace.as_fd()))?;
        }
        shim.write_all(&[END])
    }

    /// Receives the namespace descriptors from the agent.
    ///
    /// # Errors
    ///
    /// Returns an error if the list is incomplete, which would leave the container in the host's
    /// namespaces.
    pub(crate) fn receive(agent: &UnixStream) -> io::Result<Self> {
        let mut joined = Self::default();
        loop {
            let (kind, namespace) = sys::receive_descriptor(agent)?;
            match (kind, namespace.map(File::from)) {
                (Some(ENTERED), Some(namespace)) => joined.entered.push(namespace),
                (Some(PIDS), Some(namespace)) => joined.pids = Some(namespace),
                (Some(PROCESSES), Some(namespace)) => joined.processes = Some(namespace),
                (Some(SHARED_MEMORY), Some(namespace)) => joined.shared_memory = Some(namespace),
                (Some(USER), Some(namespace)) => joined.user = Some(namespace),
                (Some(END), None) => return Ok(joined),
                _ => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_incomplete_namespace_list() {
        let (agent, shim) = UnixStream::pair().unwrap();
        sys::send_descriptor(&agent, ENTERED, File::open("/").unwrap().as_fd()).unwrap();
        drop(agent);
        SharedNamespaces::receive(&shim).unwrap_err();
    }
}
