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
    meta l4proto { tcp, udp } th dport 53 accept
    goto refuse
  }
"#;

/// Appends the set and the chains to a table's template, if the addresses are blocked.
pub(super) fn append(text: &mut String, names: &InstanceNames, view: &FirewallModel) {
    let blocked: Vec<String> = view.blocked_metadata().map(|address| address.to_string()).collect();
    if !blocked.is_empty() {
        super::set(text, "set cloud_metadata", "ADDRESS", &blocked);
        text.push_str(&CHAINS.replace("VETHS", &names.veths()));
    }
}
