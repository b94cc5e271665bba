//! A node's network: interfaces, addresses and routes of containers, the firewall's maps (VIPs,
//! published ports, isolation), and a process of its own that serves names and loopback.
//!
//! Routed, not bridged: each interface of a container is a veth whose host side answers ARP for
//! the subnet; the kernel routes every packet between containers. What should be is one value,
//! [`Desired`]; rules and zones are computed from it as data and put in force whole.

mod conntrack_cleanup;
mod endpoint;
mod engine;
mod error;
mod firewall;
mod kernel;
mod model;
mod overlay;
mod proxy;

pub use endpoint::antispoof::LoadClassifier;
pub use engine::{ApplyReport, AttachRequest, Engine, EngineConfig, InterfaceSettings, TakenPort};
pub use error::NetworkError;
pub use firewall::{FirewallKind, UnknownFirewall};
pub use model::desired::{
    Attachment, Container, Desired, Endpoint, Network, NetworkId, Overlay, Peer, PortMode,
    Protocol, PublishedPort, Service,
};
pub use model::name::hardware_address;
pub use proxy::run_if_proxy;
