//! UDP proxy for published ports. Each client address has one flow, which expires when idle.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

use super::published_ports::{PortFiles, Targets, told_to_finish};
use super::udp_socket::{Datagrams, Own};

/// Idle timeout of a flow. Matches nf_conntrack_udp_timeout_stream.
const IDLE: Duration = Duration::from_secs(120);
/// Grace period for pending replies after a handover or the removal of a backend.
const LAST_ANSWERS: Duration = Duration::from_secs(5);
/// Maximum number of concurrent flows. Packets from further clients are dropped.
const MAX_FLOWS: usize = 4096;
/// Maximum number of queued packets per flow.
const BACKLOG: usize = 64;

struct Flow {
    target: SocketAddr,
    packets: mpsc::Sender<Vec<u8>>,
}

/// Serves a UDP port. Once draining starts, only replies are relayed, for a short grace period.
pub(super) async fn serve(
    socket: Datagrams,
    targets: watch::Receiver<Targets>,
    files: PortFiles,
    mut finishing: watch::Receiver<bool>,
) {
    let socket = Arc::new(socket);
    // A client may send from one port to several of the host's addresses.
    let mut flows: HashMap<(SocketAddr, Own), Flow> = HashMap::new();
    let mut turn: usize = 0;
    let mut buffer = vec![0; 65_536];
    loop {
        let received = tokio::select! {
            received = socket.receive(&mut buffer) => received,
            () = told_to_finish(&mut finishing) => {
                return tokio::time::sleep(LAST_ANSWERS).await;
            }
        };
        let Ok((length, client, own)) = received else { continue };
        let packet = buffer[..length].to_vec();
        let choice = targets.borrow().get(&files.key).cloned().unwrap_or_default();
        if let Some(flow) = flows.get(&(client, own))
            && !flow.packets.is_closed()
            && choice.contains(flow.target)
        {
            // Drop the packet if the flow's queue is full.
            let _ = flow.packets.try_send(packet);
            continue;
        }
        turn = turn.wrapping_add(1);
        let order = choice.order(client.ip().to_canonical(), turn);
        let Some(target) = order.first().copied() else { continue };
        if flows.len() >= MAX_FLOWS {
            flows.retain(|_, flow| !flow.packets.is_closed());
        }
        if flows.len() >= MAX_FLOWS {
            continue;
        }
        let Some(own_file) = files.take(1) else { continue };
        let (packets, receiver) = mpsc::channel(BACKLOG);
        let _ = packets.try_send(packet);
        // This also closes any previous flow to a removed backend.
        flows.insert((client, own), Flow { target, packets });
        let flow = flow(Arc::clone(&socket), (client, own), target, receiver);
        let (mut targets, key) = (targets.clone(), files.key);
        // Close the flow when the backend is removed, so that its address's next owner cannot
        // reply.
        let gone = async move {
            let has_left = |all: &Targets| !all.get(&key).is_some_and(|one| one.contains(target));
            drop(targets.wait_for(has_left).await);
            tokio::time::sleep(LAST_ANSWERS).await;
        };
        tokio::spawn(async move {
            let _own = own_file;
            tokio::select! {
                () = flow => {}
                () = gone => {}
            }
        });
    }
}

/// Relays one flow until it is idle or the backend refuses a packet.
async fn flow(
    outside: Arc<Datagrams>,
    (client, own): (SocketAddr, Own),
    target: SocketAddr,
    mut packets: mpsc::Receiver<Vec<u8>>,
) {
    let Ok(inside) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await else { return };
    if inside.connect(target).await.is_err() {
        return;
    }
    let mut buffer = vec![0; 65_536];
    loop {
        let step = tokio::time::timeout(IDLE, async {
            tokio::select! {
                packet = packets.recv() => match packet {
                    Some(packet) => inside.send(&packet).await.map(drop),
                    None => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
                },
                received = inside.recv(&mut buffer) => match received {
                    Ok(length) => outside.send(&buffer[..length], client, own).await,
                    Err(error) => Err(error),
                },
            }
        });
        if !matches!(step.await, Ok(Ok(()))) {
            return;
        }
    }
}
