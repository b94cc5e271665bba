//! The nftables chains that confine the replication of mirrored volumes
//! (docs/internals/mirrors.md#confining-the-replication).

use std::fmt::Write as _;

use shoal_proto::net::NODE_SUBNET;

use super::chains::FROM_LOCAL_PROCESS;
use crate::model::firewall::FirewallModel;
use crate::model::name::InstanceNames;

/// Appends chains that leave each mirror's port to the kernels of its two nodes, over the overlay.
/// DRBD's sockets have no owner, unlike those of any process.
pub(super) fn append(text: &mut String, names: &InstanceNames, view: &FirewallModel) {
    let overlay = names.overlay();
    let mut input = String::new();
    let mut output = String::new();

    for (port, peer) in view.mirrors() {
        for side in ["dport", "sport"] {
            let packet = format!("    ip daddr {NODE_SUBNET} tcp {side} {port}");
            if let Some(peer) = peer {
                let _ = writeln!(output, "{packet} {FROM_LOCAL_PROCESS} drop");
                let _ = writeln!(output, "{packet} oifname \"{overlay}\" ip daddr {peer} accept");
            }
            let _ = writeln!(output, "{packet} drop");
        }
        let packet = format!("    ip daddr {NODE_SUBNET} tcp dport {port}");
        if let Some(peer) = peer {
            let _ = writeln!(input, "{packet} iifname \"{overlay}\" ip saddr {peer} accept");
        }
        let _ = writeln!(input, "{packet} drop");
    }

    for (hook, rules) in [("prerouting", input), ("output", output)] {
        if !rules.is_empty() {
            let kind = format!("type filter hook {hook} priority mangle; policy accept;");
            let _ = writeln!(text, "  chain mirror_{hook} {{\n    {kind}\n{rules}  }}");
        }
    }
}
