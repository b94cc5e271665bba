//! Serves a build's requests to the SSH agents that `--ssh` names.

use std::collections::BTreeMap;
use std::io;

use anyhow::{Context as _, ensure};
use shoal_deploy::build::SshSocket;
use shoal_proto::v1::SshAgentData;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::host::untrusted_path::{ResolveMode, ResolvedPath, UntrustedDirs};

/// Maximum number of open connections. Steps that are killed do not close theirs.
const MAX_CONNECTIONS: usize = 128;
/// Maximum size of a response in bytes, as in OpenSSH.
const MAX_RESPONSE_BYTES: u32 = 256 << 10;

/// The SSH agents of one build.
pub(super) struct SshAgents {
    sockets: BTreeMap<String, ResolvedPath>,
    connections: BTreeMap<u64, UnixStream>,
}

impl SshAgents {
    /// Pins the sockets, so that a symlink swapped in later cannot lead to another (TOCTOU).
    pub(super) fn open(sockets: &BTreeMap<String, SshSocket>) -> anyhow::Result<Self> {
        let mut agents = Self { sockets: BTreeMap::new(), connections: BTreeMap::new() };
        for (id, socket) in sockets {
            let found = UntrustedDirs::default().resolve(&socket.path, ResolveMode::NoFollow);
            let found = found.with_context(|| format!("ssh {id}: cannot open the socket"))?;
            let identity = found.identity();
            ensure!(
                identity == Some(socket.identity),
                "ssh {id}: the socket was removed or replaced"
            );
            agents.sockets.insert(id.clone(), found);
        }
        Ok(agents)
    }

    /// Returns the response to a message from the build, if the message needs one.
    pub(super) async fn respond(&mut self, request: SshAgentData) -> Option<SshAgentData> {
        if request.data.is_empty() {
            self.connections.remove(&request.connection);
            return None;
        }
        // An empty response closes the step's connection, and the step reports the failure.
        let data = self.exchange(&request).await.unwrap_or_default();
        Some(SshAgentData { id: String::new(), connection: request.connection, data })
    }

    async fn exchange(&mut self, request: &SshAgentData) -> io::Result<Vec<u8>> {
        let socket = self.sockets.get(&request.id).ok_or(io::ErrorKind::NotFound)?;
        let mut agent = match self.connections.remove(&request.connection) {
            Some(agent) => agent,
            None => UnixStream::connect(socket.fd_path()?).await?,
        };
        agent.write_u32(request.data.len() as u32).await?;
        agent.write_all(&request.data).await?;
        let length = agent.read_u32().await?;
        if length > MAX_RESPONSE_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut response = vec![0; length as usize];
        agent.read_exact(&mut response).await?;
        if self.connections.len() >= MAX_CONNECTIONS {
            self.connections.pop_first();
        }
        self.connections.insert(request.connection, agent);
        Ok(response)
    }
}
