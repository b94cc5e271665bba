//! Container networking for one node: interfaces, addresses, routes, firewall rules (VIPs,
//! published ports and isolation), and a proxy process that serves DNS and loopback ports.
//!
//! Networks are routed, not bridged. Each container interface is a veth pair whose host end does
//! proxy ARP for the subnet. Firewall rules and DNS zones are computed from a single [`Desired`]
//! value. Each layer compares it with the previous one and updates only what has changed.

mod conntrack_cleanup;
mod endpoint;
mod engine;
mod error;
mod firewall;
mod floating;
mod journal;
mod kernel;
mod model;
mod overlay;
mod proxy;
mod tunnel;

pub use endpoint::antispoof::LoadClassifier;
pub use engine::reachability::check::{PathReport, PathReports, PathState};
pub use engine::{
    ApplyReport, AttachRequest, Engine, EngineConfig, InterfaceSettings, KeptForwarding,
    PortConflict,
};
pub use error::NetworkError;
pub use firewall::coexist::keep_published_ports_open;
pub use firewall::{FirewallKind, UnknownFirewall, check_firewall};
pub use floating::{AddressKeeper, run_if_keeper};
pub use kernel::drivers::missing_drivers;
pub use kernel::port_owner::owner as port_owner;
pub use model::collections::{CountedSet, OrdMap, OrdSet, map_changes, set_changes, set_entry};
pub use model::desired::{
    Attachment, Container, Desired, Endpoint, Exposure, MirrorPorts, Network, NetworkId, Outbound,
    Overlay, Peer, PortMode, Protocol, PublishedPort, Service, TrafficPolicy,
};
pub use model::encryption::{Encryption, PeerKey, PublicKey};
pub use model::name::hardware_address;
pub use model::port_holders::PortHolder;
pub use model::port_range::PortSpan;
pub use overlay::PORT as OVERLAY_PORT;
pub use proxy::dns::DnsCounters;
pub use proxy::run_if_proxy;
pub use tunnel::wireguard_kind;
