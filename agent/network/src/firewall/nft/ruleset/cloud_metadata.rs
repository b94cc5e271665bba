//! The nftables chains that keep containers from cloud metadata services.

use crate::model::firewall::FirewallModel;
use crate::model::name::InstanceNames;

/// Matches a connection's original destination. That covers a host that redirects the address to a
/// local proxy, and spares replies to the provider's health probes. Open connections are cut too.
/// DNS is exempt, because some providers serve it on the same address.
const CHAINS: &str = r#"  chain metadata_input {
    type filter hook input priority filter - 2; policy accept;
    iifname "VETHS" ct original FAMILY daddr @cloud_metadata goto block_metadata
  }
  chain metadata_forward {
    type filter hook forward priority filter - 2; policy accept;
    iifname "VETHS" ct original FAMILY daddr @cloud_metadata goto block_metadata
  }
  chain block_metadata {
    FAMILY saddr @metadata_clients accept
    meta l4proto { tcp, udp } th dport 53 accept
    goto refuse
  }
"#;

/// Appends the chains, if the addresses are blocked.
pub(super) fn append(text: &mut String, names: &InstanceNames, view: &FirewallModel) {
    if view.blocked_metadata().next().is_some() {
        text.push_str(&CHAINS.replace("VETHS", &names.veths()));
    }
}
