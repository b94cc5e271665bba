//! Forwards a build's SSH agent messages to the client, which expects a byte stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_lock::Mutex;
use shoal_proto::v1::SshAgentData;

use super::connection::{Call, Session, metadata};
use super::messages::BytesMessage;

const CHECK_AGENT: &str = "/moby.sshforward.v1.SSH/CheckAgent";
const FORWARD_AGENT: &str = "/moby.sshforward.v1.SSH/ForwardAgent";
/// Maximum number of idle connections. Steps that are killed do not close theirs.
const MAX_CONNECTIONS: usize = 128;
/// Maximum size of a response, as in OpenSSH.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

/// The SSH agents of one build. Clones share state.
#[derive(Clone)]
pub(super) struct SshAgents {
    session: Session,
    idle: Arc<Mutex<BTreeMap<u64, Call<BytesMessage>>>>,
}

impl SshAgents {
    pub(super) fn new(session: Session) -> Self {
        Self { session, idle: Arc::default() }
    }

    /// Returns whether the client forwards the agent `id`. An unknown ID has no distinct error code.
    pub(super) async fn contains(&self, id: &str) -> bool {
        matches!(self.session.look_up::<BytesMessage>(CHECK_AGENT, id).await, Ok(Some(_)))
    }

    /// Returns the response to a message from the build, if the message needs one.
    pub(super) async fn respond(&self, request: SshAgentData) -> Option<SshAgentData> {
        // An empty message closes the connection.
        if request.data.is_empty() {
            self.idle.lock().remove(&request.connection);
            return None;
        }
        // An empty response closes the step's connection, and the step reports the failure.
        let data = self.exchange(&request).await.unwrap_or_default();
        Some(SshAgentData { id: String::new(), connection: request.connection, data })
    }

    /// Sends a message and returns the response. On the stream, each follows its 4-byte length.
    async fn exchange(&self, request: &SshAgentData) -> Option<Vec<u8>> {
        let metadata = metadata("buildkit.ssh.id", &request.id).ok()?;
        let call = self.idle.lock().remove(&request.connection);
        let mut call = call.unwrap_or_else(|| self.session.call(FORWARD_AGENT, metadata));

        let mut framed = (request.data.len() as u32).to_be_bytes().to_vec();
        framed.extend_from_slice(&request.data);
        call.send(BytesMessage { data: framed.into() }).await;

        let mut response = Vec::<u8>::new();
        while response.len() <= MAX_RESPONSE_BYTES {
            let chunk = call.receive().await.ok()?;
            response.extend_from_slice(&chunk.data);
            if let Some((length, rest)) = response.split_first_chunk::<4>()
                && let Some(message) = rest.get(..u32::from_be_bytes(*length) as usize)
            {
                let mut idle = self.idle.lock();
                if idle.len() >= MAX_CONNECTIONS {
                    idle.pop_first();
                }
                idle.insert(request.connection, call);
                return Some(message.to_vec());
            }
        }
        None
    }
}
