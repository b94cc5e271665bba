//! The outgoing Raft connection to one peer manager.

use std::time::Duration;

use shoal_proto::backoff::Backoff;
use shoal_proto::v1::RaftFrame;
use shoal_proto::v1::raft_client::RaftClient;
use shoal_rpc::dial::Channel;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{MAX_PART_SIZE, Sender, is_dismissal, report_undelivered};
use crate::peers::Peers;
use crate::raft::{Outgoing, RaftError};

const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum number of stream parts queued for the connection.
const BACKLOG: usize = 8;
/// Idle time after which the sender checks whether the peer is still a Raft member.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
enum ConnectionProblem {
    Unreachable,
    /// The connection was closed with this error message.
    Closed(String),
}

/// Sends queued messages until Raft stops or the peer is removed from the group.
pub(super) async fn run(
    to: u64,
    sender: Sender,
    peers: Peers,
    mut inbox: mpsc::Receiver<Outgoing>,
) {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut last_problem = None;
    let set_connected = |is_connected| {
        if let Some(raft) = peers.raft() {
            raft.set_connected(to, is_connected);
        }
    };

    while let Some(first) = next_message(&mut inbox, || is_non_member(to, &peers)).await {
        match peers.connect(to).await {
            Ok((address, channel)) => {
                if last_problem == Some(ConnectionProblem::Unreachable) {
                    tracing::info!(raft.peer = to, "manager is reachable again");
                    last_problem = None;
                }

                set_connected(true);
                let rpc_error = tokio::select! {
                    error = stream(to, &sender, &peers, channel, first, &mut inbox) => error,
                    () = moved_from(&address, to, &peers) => None,
                };
                set_connected(false);

                // Keep backing off from a peer that no longer considers this node a manager.
                if rpc_error.as_ref().is_some_and(is_dismissal) {
                    peers.record_dismissal(to);
                } else {
                    backoff.reset();
                }

                let problem =
                    rpc_error.map(|status| ConnectionProblem::Closed(status.message().to_owned()));
                if problem != last_problem
                    && let Some(ConnectionProblem::Closed(error)) = &problem
                {
                    tracing::info!(raft.peer = to, error, "connection to manager closed");
                }
                last_problem = problem;
            }
            Err(error) => {
                if last_problem != Some(ConnectionProblem::Unreachable) {
                    tracing::warn!(raft.peer = to, %error, "manager is unreachable");
                    last_problem = Some(ConnectionProblem::Unreachable);
                }
                report_undelivered(&peers, &first);
            }
        }

        // Drop messages queued during the backoff, because they would be stale on arrival.
        tokio::time::sleep(backoff.next_delay()).await;
        discard_queued(&mut inbox, &peers);
    }

    inbox.close();
    discard_queued(&mut inbox, &peers);
}

/// Reports all queued messages as undelivered.
fn discard_queued(inbox: &mut mpsc::Receiver<Outgoing>, peers: &Peers) {
    while let Ok(message) = inbox.try_recv() {
        report_undelivered(peers, &message);
    }
}

/// Waits until peer `to` has another address. Its old one may now belong to a different manager,
/// which would accept the stream and discard the messages.
async fn moved_from(address: &str, to: u64, peers: &Peers) {
    while peers.address(to).is_none_or(|current| current == address) {
        tokio::time::sleep_until(shoal_spawn::timer::next_tick(IDLE_CHECK_INTERVAL)).await;
    }
}

/// Returns whether peer `to` is currently outside the Raft group.
fn is_non_member(to: u64, peers: &Peers) -> bool {
    peers.raft().is_some_and(|raft| !raft.members().contains(to))
}

/// Receives the next message. Returns `None` if Raft has stopped, or if `should_stop` returns true
/// while the queue is idle.
async fn next_message<T>(
    inbox: &mut mpsc::Receiver<T>,
    should_stop: impl Fn() -> bool,
) -> Option<T> {
    loop {
        match tokio::time::timeout(IDLE_CHECK_INTERVAL, inbox.recv()).await {
            Ok(message) => return message,
            Err(_) if should_stop() => return None,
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

    let feed = async {
        parts.send(sender.hello()).await?;
        send_batch(first, inbox, &parts, peers, &channel).await?;
        while let Some(message) = next_message(inbox, || is_non_member(to, peers)).await {
            send_batch(message, inbox, &parts, peers, &channel).await?;
        }
        Ok::<(), SendError<RaftFrame>>(())
    };

    let ended = tokio::select! {
        response = &mut call => response.err(),
        _ = feed => None,
    };
    if let Some(raft) = peers.raft() {
        raft.unreachable(to);
    }
    ended
}

/// Sends `first` and the messages that are already queued, in as few frames as possible. Fails if
/// the connection has ended.
async fn send_batch(
    first: Outgoing,
    inbox: &mut mpsc::Receiver<Outgoing>,
    parts: &mpsc::Sender<RaftFrame>,
    peers: &Peers,
    channel: &Channel,
) -> Result<(), SendError<RaftFrame>> {
    let mut batch = Vec::new();
    let mut size = 0;
    let mut next = Some(first);
    while let Some(message) = next {
        if message.is_snapshot() {
            shoal_spawn::task(send_snapshot(peers.clone(), channel.clone(), message));
        } else if message.bytes.len() > MAX_PART_SIZE {
            for piece in split_message(&message.bytes) {
                parts.send(piece).await?;
            }
        } else {
            size += message.bytes.len();
            batch.push(message.bytes);
        }
        next = if size < MAX_PART_SIZE { inbox.try_recv().ok() } else { None };
    }

    if !batch.is_empty() {
        parts.send(RaftFrame { messages: batch, ..RaftFrame::default() }).await?;
    }
    Ok(())
}

fn split_message(bytes: &[u8]) -> impl Iterator<Item = RaftFrame> + '_ {
    let count = bytes.len().div_ceil(MAX_PART_SIZE);
    bytes.chunks(MAX_PART_SIZE).enumerate().map(move |(index, piece)| RaftFrame {
        fragment: piece.to_vec(),
        is_last: index + 1 == count,
        ..RaftFrame::default()
    })
}

/// Sends a snapshot in a separate RPC and reports the result to Raft.
async fn send_snapshot(peers: Peers, channel: Channel, snapshot: Outgoing) {
    let to = snapshot.to;
    let sent = transfer_snapshot(channel, snapshot).await;
    if let Err(error) = &sent {
        tracing::warn!(raft.peer = to, error = error.to_string(), "cannot send snapshot");
    }
    if let Some(raft) = peers.raft() {
        raft.sent_snapshot(to, sent.is_ok());
    }
}

async fn transfer_snapshot(channel: Channel, snapshot: Outgoing) -> Result<(), SendSnapshotError> {
    let bytes = shoal_spawn::blocking(|| snapshot.complete()).await??;
    let parts = async_stream::stream! {
        for part in split_message(&bytes) {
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
            tokio::time::timeout(IDLE_CHECK_INTERVAL * 2, more).await.is_err(),
            "the sender should keep waiting while the peer is a member"
        );
    }
}
