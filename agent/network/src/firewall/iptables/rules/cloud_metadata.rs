//! The iptables rules that keep containers from cloud metadata services.

use super::RuleBuilder;
use crate::firewall::iptables::chains::Table;

impl RuleBuilder<'_> {
    /// Rejects all but DNS by a connection's original destination, like the nftables chains. Must
    /// precede the rules that accept established connections.
    pub(super) fn block_cloud_metadata(&mut self) {
        let view = self.view;
        if !view.block_cloud_metadata {
            return;
        }
        let jump = format!("-i {} -j {}", self.veths(), self.chains.named("METADATA"));
        for chain in ["INPUT", "FORWARD"] {
            self.add(Table::Filter, chain, jump.clone());
        }
        for protocol in ["tcp", "udp"] {
            let rule = format!("-p {protocol} -m {protocol} --dport 53 -j RETURN");
            self.add(Table::Filter, "METADATA", rule);
        }
        for client in &view.metadata_clients {
            self.add(Table::Filter, "METADATA", format!("-s {client} -j RETURN"));
        }
        let refuse = self.chains.named("REFUSE");
        for address in view.blocked_metadata() {
            let rule = format!("-m conntrack --ctorigdst {address} -j {refuse}");
            self.add(Table::Filter, "METADATA", rule);
        }
        for rule in ["-p tcp -j REJECT --reject-with tcp-reset", "-j REJECT"] {
            self.add(Table::Filter, "REFUSE", rule.to_owned());
        }
    }
}
