//! The nftables chains that confine single containers to their networks.

use crate::model::firewall::FirewallModel;

/// Applies the rules of an internal network to the connections that these containers open. Clients can
/// still reach them through published ports and routes.
const CHAINS: &str = r"  chain offline_input {
    type filter hook input priority filter - 2; policy accept;
    FAMILY saddr @offline ct state new goto from_internal
  }
  chain offline_forward {
    type filter hook forward priority filter - 2; policy accept;
    FAMILY saddr @offline ct direction original FAMILY saddr . FAMILY daddr != @same_network goto refuse
  }
";

/// Appends the chains, if any container is offline.
pub(super) fn append(text: &mut String, view: &FirewallModel) {
    if view.offline.is_some() {
        text.push_str(CHAINS);
    }
}
