//! The outgoing Raft connection to one peer manager.

use std::time::Duration;

use shoal_proto::v1::RaftPart;
use shoal_proto::v1::raft_client::RaftClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::{PART, Sender, is_dismissal, lose};
use crate::peers::Peers;
use crate::raft::{Outgoing, RaftError};

const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_millis(500);
/// Maximum number of stream parts queued for the connection.
const BACKLOG: usize = 8;
/// Idle time after which the sender checks whether the peer is still a Raft member.
const QUIET: Duration = Duration::from_secs(1);

/// A failure to send a snapshot to a peer.
#[derive(Debug, thiserror::Error)]
enum SendSnapshotError {
    #[error(transparent)]
    Join(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Read(#[from] RaftError),
    #[error("{}", .0.message())]
    Rpc(#[from] Status),
}

/// The last logged connection problem, kept to avoid duplicate log lines.
#[derive(Debug, PartialEq, Eq)]
enum Trouble {
    Unreachable,
    /// The connection was closed with this error message.
    Over(String),
}

/// Sends queued messages until Raft stops or the peer is removed from the group.
pub(super) async fn run(
    to: u64,
    sender: Sender,
    peers: Peers,
    mut inbox: mpsc::Receiver<Outgoing>,
) {
    let mut retry = FIRST_RETRY;
    let mut trouble = None;
    let set_connected = |is_connected| {
        if let Some(raft) = peers.raft() {
            raft.set_connected(to, is_connected);
        }
    };
    while let Some(first) = next_message(&mut inbox, || is_stranger(to, &peers)).await {
        match peers.connect(to).await {
            Ok(channel) => {
                if trouble == Some(Trouble::Unreachable) {
                    tracing::info!(raft.peer = to, "manager is reachable again");
                    trouble = None;
                }
                set_connected(true);
                let refusal = stream(to, &sender, &peers, channel, first, &mut inbox).await;
                set_connected(false);
                if refusal.as_ref().is_some_and(is_dismissal) {
                    peers.note_dismissal(to);
                } else {
                    retry = FIRST_RETRY;
                }
                let now = refusal.map(|status| Trouble::Over(status.message().to_owned()));
                if let Some(Trouble::Over(error)) = now.as_ref().filter(|_| now != trouble) {
                    tracing::info!(raft.peer = to, error, "connection to manager closed");
                }
                trouble = now;
            }
            Err(error) => {
                if trouble != Some(Trouble::Unreachable) {
                    tracing::warn!(raft.peer = to, %error, "manager is unreachable");
                    trouble = Some(Trouble::Unreachable);
                }
                lose(&peers, &first);
            }
        }
        // Drop messages queued during the backoff, because they would be stale on arrival.
        tokio::time::sleep(retry).await;
        retry = (retry * 2).min(LAST_RETRY);
        while let Ok(message) = inbox.try_recv() {
            lose(&peers, &message);
        }
    }
    // Report any remaining messages as undelivered.
    inbox.close();
    while let Ok(message) = inbox.try_recv() {
        lose(&peers, &message);
    }
}

/// Returns whether peer `to` is currently outside the Raft group.
fn is_stranger(to: u64, peers: &Peers) -> bool {
    peers.raft().is_some_and(|raft| !raft.members().has(to))
}

/// Receives the next message. Returns `None` if Raft has stopped, or if `is_over` returns true
/// while the queue is idle.
async fn next_message<T>(inbox: &mut mpsc::Receiver<T>, is_over: impl Fn() -> bool) -> Option<T> {
    loop {
        match tokio::time::timeout(QUIET, inbox.recv()).await {
            Ok(message) => return message,
            Err(_) if is_over() => return None,
            Err(_) => {}
        }
    }
}

/// Sends messages over one connection until it ends. Returns the RPC's error, if any.
async fn stream(
    to: u64,
    sender: &Sender,
    peers: &Peers,
    channel: Channel,
    first: Outgoing,
    inbox: &mut mpsc::Receiver<Outgoing>,
) -> Option<Status> {
    let (parts, outbound) = mpsc::channel(BACKLOG);
    let mut client = RaftClient::new(channel.clone());
    let call = client.step(ReceiverStream::new(outbound));
    tokio::pin!(call);
    let mut next = Some(first);
    let feed = async {
        let hello = RaftPart {
            from: sender.raft_id,
            address: sender.address.clone(),
            ..RaftPart::default()
        };
        if parts.send(hello).await.is_err() {
            return;
        }
        while let Some(message) = match next.take() {
            Some(first) => Some(first),
            None => next_message(inbox, || is_stranger(to, peers)).await,
        } {
            // Batch the messages that are already queued.
            let mut batch = Vec::new();
            let mut size = 0;
            let mut more = Some(message);
            while let Some(message) = more {
                if message.is_snapshot() {
                    tokio::spawn(send_snapshot(peers.clone(), channel.clone(), message));
                } else if message.bytes.len() > PART {
                    for piece in pieces(&message.bytes) {
                        if parts.send(piece).await.is_err() {
                            return;
                        }
                    }
                } else {
                    size += message.bytes.len();
                    batch.push(message.bytes);
                }
                more = if size < PART { inbox.try_recv().ok() } else { None };
            }
            let part = RaftPart { messages: batch, ..RaftPart::default() };
            if !part.messages.is_empty() && parts.send(part).await.is_err() {
                return;
            }
        }
    };
    let ended = tokio::select! {
        answer = &mut call => answer.err(),
        () = feed => None,
    };
    if let Some(raft) = peers.raft() {
        raft.unreachable(to);
    }
    ended
}

fn pieces(bytes: &[u8]) -> impl Iterator<Item = RaftPart> + '_ {
    let count = bytes.len().div_ceil(PART);
    bytes.chunks(PART).enumerate().map(move |(index, piece)| RaftPart {
        piece: piece.to_vec(),
        is_last: index + 1 == count,
        ..RaftPart::default()
    })
}

/// Sends a snapshot in a separate RPC and reports the result to Raft.
async fn send_snapshot(peers: Peers, channel: Channel, snapshot: Outgoing) {
    let to = snapshot.to;
    let sent = carry_snapshot(channel, snapshot).await;
    if let Err(error) = &sent {
        tracing::warn!(raft.peer = to, error = error.to_string(), "cannot send snapshot");
    }
    if let Some(raft) = peers.raft() {
        raft.sent_snapshot(to, sent.is_ok());
    }
}

async fn carry_snapshot(channel: Channel, snapshot: Outgoing) -> Result<(), SendSnapshotError> {
    let bytes = tokio::task::spawn_blocking(|| snapshot.complete()).await??;
    let parts = async_stream::stream! {
        for part in pieces(&bytes) {
            yield part;
        }
    };
    RaftClient::new(channel).step(parts).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sender_for_removed_peer_stops_after_draining_queue() {
        let (queue, mut inbox) = mpsc::channel(1);
        queue.send("the last word").await.unwrap();
        assert_eq!(next_message(&mut inbox, || true).await, Some("the last word"));
        assert_eq!(next_message(&mut inbox, || true).await, None);
        let more = next_message(&mut inbox, || false);
        assert!(
            tokio::time::timeout(QUIET * 2, more).await.is_err(),
            "the sender should keep waiting while the peer is a member"
        );
    }
}
