//! A node's network: interfaces, addresses and routes of containers, the firewall's maps (VIPs,
//! published ports, isolation), and a process of its own that serves names and loopback.
//!
//! Routed, not bridged: each interface of a container is a veth whose host side answers ARP for
//! the subnet; the kernel routes every packet between containers. What should be is one value,
//! [`Desired`]; rules and zones are computed from it as data and put in force whole.

mod antispoof;
mod bpf;
mod coexist;
mod conntrack;
mod crowd;
mod desired;
mod dns;
mod dump;
mod engine;
mod error;
mod firewall;
mod flows;
mod guard;
mod iptables;
mod link;
mod masquerade;
mod name;
mod nft;
mod overlay;
mod ports;
mod program;
mod proxy;
mod reach;
mod record;
mod rtnl;
mod ruleset;
mod share;
mod sticky;
mod sysctl;
mod veth;
mod view;

pub use antispoof::LoadClassifier;
pub use desired::{
    Attachment, Container, Desired, Endpoint, Network, NetworkId, Overlay, Peer, PortMode,
    Protocol, PublishedPort, Service,
};
pub use engine::{ApplyReport, AttachRequest, Engine, EngineConfig, InterfaceSettings, TakenPort};
pub use error::NetworkError;
pub use firewall::FirewallKind;
pub use name::hardware_address;
pub use proxy::run_if_proxy;
