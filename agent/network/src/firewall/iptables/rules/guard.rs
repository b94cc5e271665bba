//! iptables rules that cooperate with [`crate::endpoint::guard`] and protect the overlay address.
//!
//! Tables can be flushed one by one, and a host's ACCEPT rule can skip the engine's `filter`
//! chains. All of these rules are therefore in `mangle`, with the marks that route replies.

use shoal_proto::net::NODE_SUBNET;

use super::RuleBuilder;
use crate::firewall::iptables::chains::Table;
use crate::model::conntrack_marks::{MARK_MASK, UNFILTERED_MARK, UNFILTERED_MASK, filtered_class};
use crate::model::firewall::Subnet;

impl RuleBuilder<'_> {
    /// Clears the guard's mark and vouches for forwarded packets. Repeats enough of the `filter`
    /// table's isolation to keep containers closed when only that table is flushed.
    pub(super) fn vouch(&mut self) {
        let unfiltered = format!("-m mark --mark {UNFILTERED_MARK:#x}/{UNFILTERED_MASK:#x}");
        let clear = format!("{unfiltered} -j MARK --set-xmark 0x0/{MARK_MASK:#x}");
        self.add(Table::Mangle, "PREROUTING", clear);
        self.block_icc();

        let overlay = self.names.overlay();
        let isolate = self.chains.named("ISOLATE");
        for device in [self.veths(), overlay.clone()] {
            let is_new = "-m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT";
            self.add(Table::Mangle, "FORWARD", format!("-o {device} {is_new} -j {isolate}"));
            let vouch = format!("-o {device} -j CLASSIFY --set-class {}", filtered_class());
            self.add(Table::Mangle, "FORWARD", vouch);
        }
        self.add(Table::Mangle, "ISOLATE", format!("-i {overlay} -j RETURN"));
        // The wildcard includes the containers of other agents on this host.
        self.add_per_network(Table::Mangle, "ISOLATE", |Subnet { subnet, .. }| {
            format!("-s {subnet} -d {subnet} -i sh+ -j RETURN")
        });
        self.add(Table::Mangle, "ISOLATE", "-j DROP".to_owned());
    }

    /// Lets the local containers of networks without ICC reach their neighbors only through
    /// published ports. These are on the gateway or outside the subnet, unlike VIPs.
    fn block_icc(&mut self) {
        let view = self.view;
        let veths = self.veths();
        let chain = self.chains.named("NO-ICC");

        for Subnet { subnet, gateway, .. } in
            view.networks.iter().filter(|network| network.policy.disable_icc)
        {
            let is_new = "-m conntrack ! --ctstate RELATED,ESTABLISHED";
            self.add(
                Table::Mangle,
                "FORWARD",
                format!("-s {subnet} -d {subnet} -i {veths} {is_new} -j {chain}"),
            );
            for published in [format!("! --ctorigdst {subnet}"), format!("--ctorigdst {gateway}")] {
                let rule = format!("-s {subnet} -m conntrack --ctstate DNAT {published} -j RETURN");
                self.add(Table::Mangle, "NO-ICC", rule);
            }
            self.add(Table::Mangle, "NO-ICC", format!("-s {subnet} -j DROP"));
        }
    }

    /// Lets only nodes open connections to this node's overlay address. Runs before DNAT, because
    /// published ports cover every local address.
    pub(super) fn protect_overlay_address(&mut self) {
        let Some(address) = self.overlay_address() else { return };
        let overlay = self.names.overlay();
        let node = self.chains.named("TO-NODE");
        self.add(Table::Mangle, "PREROUTING", format!("-d {address} ! -i lo -j {node}"));
        self.add(Table::Mangle, "TO-NODE", format!("-s {NODE_SUBNET} -i {overlay} -j RETURN"));
        for device in [overlay, self.veths()] {
            let reply = format!("-i {device} -m conntrack --ctstate RELATED,ESTABLISHED -j RETURN");
            self.add(Table::Mangle, "TO-NODE", reply);
        }
        self.add(Table::Mangle, "TO-NODE", "-j DROP".to_owned());
    }
}
