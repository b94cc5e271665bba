//! Configuration sent from the agent to the proxy. Both run the same binary, so the format need not
//! be stable. A proxy of another version is only asked to hand over its sockets and drain.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::published_ports::Backends;
use super::sockets::{Socket, SocketId};

/// The complete proxy configuration.
#[derive(Default)]
pub(super) struct Config {
    /// Generation number, incremented on each change. 0 before the first configuration.
    pub(super) generation: u64,
    /// [`crate::proxy::dns::Dns`], encoded.
    pub(super) names: Arc<[u8]>,
    /// [`Listeners`], encoded.
    pub(super) listeners: Arc<[u8]>,
    pub(super) sockets: Vec<Socket>,
}

/// Configuration of the proxy's listeners.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Listeners {
    /// The role of each listening socket.
    pub(super) sockets: BTreeMap<SocketId, Role>,
    /// Whether any port forwards to a container on another node.
    pub(super) has_remote_backends: bool,
    /// Name prefix of the local containers' veth interfaces.
    pub(super) devices: String,
    /// The containers whose upstream DNS queries are sent from their own network namespace.
    pub(super) dns_clients: Vec<DnsClient>,
}

/// A container's addresses and the sockets in its namespace. Without sockets, its queries fail.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DnsClient {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) sockets: Vec<SocketId>,
}

/// The purpose of a listening socket.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    Dns,
    Port(Backends),
}

pub(super) fn encoded(value: &impl Serialize) -> Arc<[u8]> {
    serde_json::to_vec(value).expect("the proxy configuration is serializable as JSON").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_unknown_fields() {
        let backends = Backends {
            endpoints: vec!["10.0.0.2:80".parse().unwrap()],
            sticky: true,
            proxy_protocol: false,
        };
        let listeners = Listeners {
            sockets: BTreeMap::from([(7, Role::Dns), (u64::MAX, Role::Port(backends))]),
            has_remote_backends: true,
            devices: "sh00".to_owned(),
            dns_clients: Vec::new(),
        };
        assert_eq!(serde_json::from_slice::<Listeners>(&encoded(&listeners)).unwrap(), listeners);
        let text =
            r#"{"sockets":{},"has_remote_backends":false,"devices":"","dns_clients":[],"more":1}"#;
        assert!(serde_json::from_str::<Listeners>(text).is_err());
    }
}
