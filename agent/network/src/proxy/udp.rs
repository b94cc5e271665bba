//! UDP proxy for published ports. Each client address has one flow, which expires when idle.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

use super::published_ports::{PortQuota, Targets, wait_for_drain};
use super::relay_source;
use super::udp_socket::{DatagramSocket, LocalAddr};

/// Idle timeout of a flow. Matches nf_conntrack_udp_timeout_stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Grace period for pending replies after a handover or the removal of a backend.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent flows. Packets from further clients are dropped.
const MAX_FLOWS: usize = 4096;
/// Maximum number of queued packets per flow.
const BACKLOG: usize = 64;
const MAX_DATAGRAM_BYTES: usize = 65_536;

struct Flow {
    target: SocketAddr,
    packets: mpsc::Sender<Vec<u8>>,
}

/// Serves a UDP port. Once draining starts, only replies are relayed, for a short grace period.
pub(super) async fn serve(
    socket: Arc<DatagramSocket>,
    targets: Targets,
    files: PortQuota,
    mut draining: watch::Receiver<bool>,
) {
    // A client may send from one port to several of the host's addresses.
    let mut flows: HashMap<(SocketAddr, LocalAddr), Flow> = HashMap::new();
    let mut counter: usize = 0;
    let mut buffer = Vec::new();

    loop {
        let receive = async {
            // The firewall serves most ports, so most sockets never need a buffer.
            socket.readable().await?;
            buffer.resize(MAX_DATAGRAM_BYTES, 0);
            socket.receive(&mut buffer).await
        };
        let received = tokio::select! {
            received = receive => received,
            () = wait_for_drain(&mut draining) => {
                return tokio::time::sleep(DRAIN_TIMEOUT).await;
            }
        };
        let Ok((length, client, local)) = received else { continue };

        let packet = buffer[..length].to_vec();
        let backends = Arc::clone(&targets.borrow());
        if let Some(flow) = flows.get(&(client, local))
            && !flow.packets.is_closed()
            && backends.contains(flow.target)
        {
            // Drop the packet if the flow's queue is full.
            let _ = flow.packets.try_send(packet);
            continue;
        }

        counter = counter.wrapping_add(1);
        let order = backends.order(client.ip().to_canonical(), counter);
        let Some(target) = order.first().copied() else { continue };
        if flows.len() >= MAX_FLOWS {
            flows.retain(|_, flow| !flow.packets.is_closed());
        }
        if flows.len() >= MAX_FLOWS {
            continue;
        }
        let Some(permit) = files.take(1) else { continue };

        let (packets, receiver) = mpsc::channel(BACKLOG);
        let _ = packets.try_send(packet);
        // This also closes any previous flow to a removed backend.
        flows.insert((client, local), Flow { target, packets });

        let flow = relay(Arc::clone(&socket), (client, local), target, receiver);
        // Close the flow when the backend is removed, so that its address's next owner cannot
        // reply.
        let removed = until_removed(targets.clone(), target);
        tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                () = flow => {}
                () = removed => {}
            }
        });
    }
}

/// Waits until `target` is no longer a backend, and then for its pending replies.
async fn until_removed(mut targets: Targets, target: SocketAddr) {
    drop(targets.wait_for(|now| !now.contains(target)).await);
    tokio::time::sleep(DRAIN_TIMEOUT).await;
}

/// Relays one flow until it is idle or the backend refuses a packet.
async fn relay(
    outside: Arc<DatagramSocket>,
    (client, local): (SocketAddr, LocalAddr),
    target: SocketAddr,
    mut packets: mpsc::Receiver<Vec<u8>>,
) {
    let Ok(inside) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await else { return };
    let marked = relay_source::ttl_for(client).map_or(Ok(()), |ttl| inside.set_ttl(ttl));
    if marked.is_err() || inside.connect(target).await.is_err() {
        return;
    }

    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let step = tokio::time::timeout(IDLE_TIMEOUT, async {
            tokio::select! {
                packet = packets.recv() => match packet {
                    Some(packet) => inside.send(&packet).await.map(drop),
                    None => Err(io::Error::from(io::ErrorKind::BrokenPipe)),
                },
                received = inside.recv(&mut buffer) => match received {
                    Ok(length) => outside.send(&buffer[..length], client, local).await,
                    Err(error) => Err(error),
                },
            }
        });
        if !matches!(step.await, Ok(Ok(()))) {
            return;
        }
    }
}
