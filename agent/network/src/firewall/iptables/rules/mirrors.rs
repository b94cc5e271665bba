//! The iptables rules that confine the replication of mirrored volumes
//! (docs/internals/mirrors.md#confining-the-replication).

use shoal_proto::net::NODE_SUBNET;

use super::{FROM_LOCAL_PROCESS, RuleBuilder};
use crate::firewall::iptables::chains::Table;

impl RuleBuilder<'_> {
    /// Leaves each mirror's port to the kernels of its two nodes, like the nftables chains. The
    /// drops are in `mangle`, where the host's ACCEPT rules cannot skip them.
    pub(super) fn confine_mirrors(&mut self) {
        let view = self.view;
        let overlay = self.names.overlay();
        if view.mirrors().next().is_none() {
            return;
        }

        for (hook, chain) in [("PREROUTING", "MIRROR-IN"), ("OUTPUT", "MIRROR-OUT")] {
            let jump = format!("-d {NODE_SUBNET} -p tcp -j {}", self.chains.named(chain));
            self.add(Table::Mangle, hook, jump);
        }

        for (port, peer) in view.mirrors() {
            let [to, from] =
                ["dport", "sport"].map(|side| format!("-p tcp -m tcp --{side} {port}"));
            if let Some(peer) = peer {
                let admitted = format!("-s {peer} -d {NODE_SUBNET} -i {overlay} {to}");
                self.add(Table::Mangle, "MIRROR-IN", format!("{admitted} -j RETURN"));
                self.add(Table::Filter, "INPUT", format!("{admitted} -j ACCEPT"));
            }
            self.add(Table::Mangle, "MIRROR-IN", format!("{to} -j DROP"));
            for packet in [to, from] {
                let mut add = |rule| self.add(Table::Mangle, "MIRROR-OUT", rule);
                if let Some(peer) = peer {
                    add(format!("{packet} {FROM_LOCAL_PROCESS} -j DROP"));
                    add(format!("-d {peer} -o {overlay} {packet} -j RETURN"));
                }
                add(format!("{packet} -j DROP"));
            }
        }
    }
}
