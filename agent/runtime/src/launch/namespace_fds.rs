//! Namespaces of other containers, on their way from the agent to a new one's first process. They go as descriptors:
//! a path in /proc would be anybody's who has the agent's pid after it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use crate::sys;

const ENTERED: u8 = b'e';
const PIDS: u8 = b'p';
const PROCESSES: u8 = b'P';
const SHARED_MEMORY: u8 = b'M';
const END: u8 = b'.';

/// What a container shares with others.
#[derive(Debug, Default)]
pub(crate) struct Joined {
    /// Entered before all else: network, IPC, host name, cgroups.
    pub(crate) entered: Vec<File>,
    /// The pid namespace that its command is born in.
    pub(crate) pids: Option<File>,
    /// The mount namespace that has the /proc of that.
    pub(crate) processes: Option<File>,
    /// The mount namespace that has its shared memory.
    pub(crate) shared_memory: Option<File>,
}

impl Joined {
    pub(crate) fn send(&self, mut shim: &UnixStream) -> io::Result<()> {
        for (kind, namespaces) in [
            (ENTERED, self.entered.as_slice()),
            (PIDS, self.pids.as_slice()),
            (PROCESSES, self.processes.as_slice()),
            (SHARED_MEMORY, self.shared_memory.as_slice()),
        ] {
            namespaces.iter().try_for_each(|one| sys::send_descriptor(shim, kind, one.as_fd()))?;
        }
        shim.write_all(&[END])
    }

    /// # Errors
    /// Not all have come: a container would stay in the host's.
    pub(crate) fn receive(agent: &UnixStream) -> io::Result<Self> {
        let mut joined = Self::default();
        loop {
            let (kind, namespace) = sys::receive_descriptor(agent)?;
            match (kind, namespace.map(File::from)) {
                (Some(ENTERED), Some(one)) => joined.entered.push(one),
                (Some(PIDS), Some(one)) => joined.pids = Some(one),
                (Some(PROCESSES), Some(one)) => joined.processes = Some(one),
                (Some(SHARED_MEMORY), Some(one)) => joined.shared_memory = Some(one),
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
    fn an_agent_that_ends_midway_leaves_no_container_with_a_part() {
        let (agent, shim) = UnixStream::pair().unwrap();
        sys::send_descriptor(&agent, ENTERED, File::open("/").unwrap().as_fd()).unwrap();
        drop(agent);
        Joined::receive(&shim).unwrap_err();
    }
}
