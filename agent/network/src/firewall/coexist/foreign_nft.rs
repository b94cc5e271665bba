//! Detects foreign nftables chains that may block container traffic, and suggests rules to allow
//! it.

use crate::model::firewall::Family;
use crate::model::name::InstanceNames;

/// An nftables chain that is attached to a netfilter hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BaseChain {
    pub(super) family: String,
    pub(super) table: String,
    name: String,
    hook: String,
    /// Whether the chain's policy is drop.
    drops: bool,
}

/// Parses the base chains from the output of `nft list chains`.
pub(super) fn base_chains(listing: &str) -> Vec<BaseChain> {
    let (mut found, mut table, mut name) = (Vec::new(), ("", ""), "");
    for line in listing.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["table", family, of, ..] => table = (family, of),
            ["chain", of, ..] => name = of,
            ["type", _, "hook", hook, .., "policy", policy] => found.push(BaseChain {
                family: table.0.to_owned(),
                table: table.1.to_owned(),
                name: name.to_owned(),
                hook: hook.to_owned(),
                drops: policy.starts_with("drop"),
            }),
            _ => {}
        }
    }
    found
}

impl BaseChain {
    /// Returns whether this is the FORWARD or INPUT filter chain of iptables-nft.
    pub(super) fn is_iptables(&self, family: Family) -> bool {
        self.family == family.expand("FAMILY")
            && self.table == "filter"
            && ["FORWARD", "INPUT"].contains(&self.name.as_str())
    }

    /// Returns whether the chain sees packets of this address family.
    pub(super) fn handles_family(&self, family: Family) -> bool {
        self.family == "inet" || self.family == family.expand("FAMILY")
    }

    /// Returns whether the chain is outside the engine's table `own_table` and may block container
    /// traffic. Only drop policies and firewalld are recognized.
    pub(super) fn may_block(&self, own_table: &str) -> bool {
        let blocks = match self.hook.as_str() {
            "forward" => self.drops || self.is_firewalld(),
            "input" => self.drops,
            _ => false,
        };
        blocks && self.table != own_table
    }

    fn is_firewalld(&self) -> bool {
        self.table == "firewalld"
    }

    /// Returns a warning that explains how to allow container traffic through this chain.
    pub(super) fn warning(&self, names: &InstanceNames) -> String {
        let (veths, overlay) = (names.veths(), names.overlay());
        let Self { family, table, name, hook, .. } = self;
        if self.is_firewalld() {
            let veths = veths.replace('*', "+");
            return format!(
                "firewalld blocks container traffic except to published ports and service VIPs; \
                 to allow it, run: firewall-cmd --permanent --zone=trusted \
                 --add-interface={veths} --add-interface={overlay}; firewall-cmd --reload"
            );
        }
        let chain = format!("chain {name} in nftables table {family} {table}");
        if hook == "input" {
            return format!(
                "{chain} drops DNS queries from containers; add this rule: iifname \"{veths}\" \
                 ct status dnat ct original proto-dst 53 accept"
            );
        }
        let rules = ["iifname", "oifname"].into_iter().flat_map(|direction| {
            [&veths, &overlay].map(|device| format!("{direction} \"{device}\" accept"))
        });
        let rules = rules.collect::<Vec<String>>().join("; ");
        format!("{chain} drops container traffic; add these rules: {rules}")
    }
}

/// Returns whether a table listing has rules for the engine's veth interfaces.
pub(super) fn mentions_veths(listing: &str, names: &InstanceNames) -> bool {
    listing.contains(&format!("\"{}\"", names.veths()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = "table ip filter {\n\tchain FORWARD {\n\t\ttype filter hook forward priority filter; policy drop;\n\t}\n\
        \tchain DOCKER-USER {\n\t}\n}\n\
        table ip shoal {\n\tchain forward {\n\t\ttype filter hook forward priority filter; policy accept;\n\t}\n}\n\
        table inet firewalld {\n\tchain filter_FORWARD {\n\t\ttype filter hook forward priority filter + 10; policy accept;\n\t}\n}\n\
        table inet filter {\n\tchain input {\n\t\ttype filter hook input priority filter; policy drop;\n\t}\n\
        \tchain forward {\n\t\ttype filter hook forward priority filter; policy drop;\n\t}\n}\n\
        table bridge filter {\n\tchain bridged {\n\t\ttype filter hook forward priority 0; policy drop;\n\t}\n}\n";

    #[test]
    fn finds_chains_that_may_block_traffic() {
        let chains = base_chains(LISTING);
        let of_iptables = chains.iter().filter(|chain| chain.is_iptables(Family::V4));
        assert_eq!(of_iptables.count(), 1);
        assert!(!chains.iter().any(|chain| chain.is_iptables(Family::V6)));
        let names = InstanceNames::new("");
        let suspects = chains.iter().filter(|chain| chain.may_block(&names.table()));
        let suspects: Vec<(&str, &str)> =
            suspects.map(|chain| (chain.table.as_str(), chain.name.as_str())).collect();
        let expected = [
            ("filter", "FORWARD"),
            ("firewalld", "filter_FORWARD"),
            ("filter", "input"),
            ("filter", "forward"),
            ("filter", "bridged"),
        ];
        assert_eq!(suspects, expected);
        let of_four = |name: &str| {
            chains.iter().find(|chain| chain.name == name).unwrap().handles_family(Family::V4)
        };
        assert!(of_four("FORWARD") && of_four("input") && !of_four("bridged"));
    }

    #[test]
    fn warning_suggests_missing_rules() {
        let chains = base_chains(LISTING);
        let names = InstanceNames::new("");
        let words =
            |name: &str| chains.iter().find(|chain| chain.name == name).unwrap().warning(&names);
        let firewalld = words("filter_FORWARD");
        assert!(firewalld.contains("--add-interface=sh00+ --add-interface=shoalvx-00;"));
        assert!(
            words("forward").ends_with("; oifname \"sh00*\" accept; oifname \"shoalvx-00\" accept")
        );
        assert!(words("input").ends_with("proto-dst 53 accept"), "{}", words("input"));
        assert!(mentions_veths("\t\tiifname \"sh00*\" accept\n", &names));
        assert!(!mentions_veths("\t\tiifname \"eth0\" accept\n", &names));
    }
}
