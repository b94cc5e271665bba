//! Configuration sent from the agent to the proxy. Both run the same binary, so the format need not
//! be stable. A proxy of another version is only asked to hand over its sockets and drain.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::published_ports::Backends;
use super::sockets::{ListenAddr, Socket, SocketId};
use crate::model::collections::{OrdMap, map_changes};
use crate::model::desired::Desired;

/// A snapshot of the complete proxy configuration.
#[derive(Default)]
pub(super) struct Config {
    /// Generation number, incremented on each change. 0 before the first configuration.
    pub(super) generation: u64,
    /// The source of the DNS records.
    pub(super) desired: Arc<Desired>,
    pub(super) listeners: OrdMap<ListenAddr, (Socket, Role)>,
    /// The sockets of [`Settings::dns_clients`].
    pub(super) upstream: BTreeMap<SocketId, Socket>,
    pub(super) settings: Settings,
}

impl Config {
    /// Returns the update for a proxy that has applied `sent`, and the sockets to pass before it.
    /// Returns `None` if there is nothing to send.
    pub(super) fn listeners_since(
        &self,
        sent: Option<&Self>,
    ) -> Option<(ListenerUpdate, Vec<Socket>)> {
        let mut update = ListenerUpdate {
            is_complete: sent.is_none(),
            settings: self.settings.clone(),
            ..ListenerUpdate::default()
        };

        let empty = Self::default();
        let sent = sent.unwrap_or(&empty);
        let upstream =
            self.upstream.values().filter(|socket| !sent.upstream.contains_key(&socket.id()));
        let mut sockets: Vec<Socket> = upstream.cloned().collect();

        for (_, old, new) in map_changes(&sent.listeners, &self.listeners) {
            let [old_socket, new_socket] =
                [old, new].map(|listener| listener.map(|(socket, _)| socket));
            if old_socket != new_socket {
                update.closed.extend(old_socket.map(Socket::id));
                sockets.extend(new_socket.cloned());
            }
            match new {
                Some((socket, Role::Dns)) => update.gateways.push(socket.id()),
                Some((socket, Role::Port(to))) => {
                    update.ports.push((socket.id(), Backends::clone(to)))
                }
                None => {}
            }
        }

        let has_changes = update.is_complete
            || sent.listeners != self.listeners
            || sent.settings != self.settings;
        has_changes.then_some((update, sockets))
    }
}

/// Changes to the proxy's listeners.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListenerUpdate {
    /// Whether all sockets that are not listed must be closed.
    pub(super) is_complete: bool,
    pub(super) closed: Vec<SocketId>,
    /// New DNS sockets.
    pub(super) gateways: Vec<SocketId>,
    /// Published ports that are new or have new backends.
    pub(super) ports: Vec<(SocketId, Backends)>,
    pub(super) settings: Settings,
}

/// The part of the configuration that does not grow with the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    /// Whether any port forwards to a container on another node.
    pub(super) has_remote_backends: bool,
    /// Name prefix of the local containers' veth interfaces.
    pub(super) devices: String,
    /// The containers whose upstream DNS queries are sent from their own network namespace.
    pub(super) dns_clients: Vec<DnsClient>,
}

/// A container's addresses and the sockets in its namespace. Without sockets, its queries fail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DnsClient {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) sockets: Vec<SocketId>,
}

/// The purpose of a listening socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    Dns,
    Port(Arc<Backends>),
}

pub(super) fn encoded(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the proxy configuration is serializable as JSON")
}
