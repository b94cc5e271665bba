//! The iptables rules that confine single containers to their networks.

use super::RuleBuilder;
use crate::firewall::iptables::chains::Table;

impl RuleBuilder<'_> {
    /// Rejects the connections that leave a container's network, like the nftables chains. Must
    /// precede the rules that accept established connections.
    pub(super) fn confine_offline_containers(&mut self) {
        let view = self.view;
        let Some(addresses) = &view.offline else { return };

        let offline = self.chains.named("OFFLINE");
        for address in addresses {
            let mut networks = view.networks.iter();
            let Some(network) = networks.find(|network| network.subnet.contains(address)) else {
                continue;
            };
            let (subnet, gateway) = (network.subnet, network.gateway);
            let leaving = format!("-s {address} ! -d {subnet} -m conntrack --ctdir ORIGINAL");
            self.add(Table::Filter, "FORWARD", format!("{leaving} -j {offline}"));
            // Queries to the node's DNS server are translated to its port on the gateway.
            let new = format!("-s {address} -m conntrack --ctstate NEW");
            self.add(Table::Filter, "INPUT", format!("{new} ! -d {gateway} -j {offline}"));
            self.add(
                Table::Filter,
                "INPUT",
                format!("{new} -m conntrack ! --ctstate DNAT -j {offline}"),
            );
        }
        for rule in ["-p tcp -j REJECT --reject-with tcp-reset", "-j REJECT"] {
            self.add(Table::Filter, "OFFLINE", rule.to_owned());
        }
    }
}
