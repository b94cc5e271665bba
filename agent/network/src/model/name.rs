//! Names of the engine's interfaces and tables. They include the instance, so that agents on the
//! same host do not collide.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Interface and table names for one agent instance.
#[derive(Debug, Clone)]
pub(crate) struct InstanceNames {
    instance: String,
    tag: String,
}

impl InstanceNames {
    pub(crate) fn new(instance: &str) -> Self {
        let tag = if instance.is_empty() { "00".to_owned() } else { hex(instance, 2) };
        Self { instance: instance.to_owned(), tag }
    }

    /// Returns the number that distinguishes this instance's interfaces. It is 0 by default.
    pub(crate) fn number(&self) -> u8 {
        u8::from_str_radix(&self.tag, 16).unwrap_or_default()
    }

    /// Returns the name of the nftables table.
    pub(crate) fn table(&self) -> String {
        match self.instance.as_str() {
            "" => "shoal".to_owned(),
            instance => format!("shoal_{instance}"),
        }
    }

    /// Returns the name of the anchor interface, which holds the gateway addresses.
    pub(crate) fn anchor(&self) -> String {
        format!("shoal-{}", self.tag)
    }

    /// Returns the name of the VXLAN interface.
    pub(crate) fn overlay(&self) -> String {
        format!("shoalvx-{}", self.tag)
    }

    /// Returns the name of the host end of a container's veth pair. Uses 14 of the 15 allowed
    /// characters.
    pub(crate) fn veth(&self, container: &str, network: &str) -> String {
        format!("sh{}{}", self.tag, hex(&format!("{container}/{network}"), 10))
    }

    /// Returns a firewall wildcard that matches all of this instance's veth interfaces.
    pub(crate) fn veths(&self) -> String {
        format!("sh{}*", self.tag)
    }

    /// Returns whether the interface belongs to this instance.
    pub(crate) fn is_own(&self, device: &str) -> bool {
        device == self.anchor() || device == self.overlay() || self.is_veth(device)
    }

    /// Returns whether the interface is the host end of one of this instance's veth pairs.
    pub(crate) fn is_veth(&self, device: &str) -> bool {
        device.len() == 14 && device.starts_with(&format!("sh{}", self.tag))
    }
}

/// Returns a hash of `value` as hex digits.
fn hex(value: &str, digits: usize) -> String {
    format!("{:016x}", shoal_proto::stable_hash(value))[..digits].to_owned()
}

/// Derives a locally administered MAC address from an IPv4 address, as Docker does.
#[must_use]
pub fn hardware_address(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x42, a, b, c, d]
}

/// Returns the IPv6 link-local address that Linux derives from a MAC address (RFC 4291, appendix A).
pub(crate) fn link_local_address([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    // `a ^ 2` inverts the universal/local bit.
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f].into()
}

/// Formats the source MAC address of a node's encapsulated frames for use in firewall rules.
pub(crate) fn node_mac(node: Ipv4Addr) -> String {
    hardware_address(node).map(|byte| format!("{byte:02x}")).join(":")
}
