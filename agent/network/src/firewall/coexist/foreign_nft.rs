//! Tables of nftables that others have: which of their chains may refuse what containers send and are
//! sent, and what those lack.

use crate::model::firewall::Family;
use crate::model::name::Names;

/// A chain that packets come by without a rule that leads there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BaseChain {
    pub(super) family: String,
    pub(super) table: String,
    name: String,
    hook: String,
    /// What no rule is about is dropped.
    drops: bool,
}

/// Those of what `nft list chains` writes.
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
    /// Whether it is one of those that iptables has by nftables.
    pub(super) fn is_of_iptables(&self, family: Family) -> bool {
        self.family == family.words("FAMILY")
            && self.table == "filter"
            && ["FORWARD", "INPUT"].contains(&self.name.as_str())
    }

    /// Whether packets of these addresses come by.
    pub(super) fn is_of(&self, family: Family) -> bool {
        self.family == "inet" || self.family == family.words("FAMILY")
    }

    /// Whether it may be in the way of an engine with that table. What a chain without such a policy
    /// refuses is known of firewalld alone.
    pub(super) fn may_refuse(&self, own: &str) -> bool {
        let is_in_the_way = match self.hook.as_str() {
            "forward" => self.drops || self.is_of_firewalld(),
            "input" => self.drops,
            _ => false,
        };
        is_in_the_way && self.table != own
    }

    fn is_of_firewalld(&self) -> bool {
        self.table == "firewalld"
    }

    /// What its owner can do.
    pub(super) fn lacks(&self, names: &Names) -> String {
        let (veths, overlay) = (names.veths(), names.overlay());
        let Self { family, table, name, hook, .. } = self;
        if self.is_of_firewalld() {
            let veths = veths.replace('*', "+");
            return format!(
                "firewalld lets published ports and services' addresses pass and nothing else of \
                 containers; to let all pass: firewall-cmd --permanent --zone=trusted \
                 --add-interface={veths} --add-interface={overlay}; firewall-cmd --reload"
            );
        }
        let chain = format!("the chain {name} of nftables' table {family} {table}");
        if hook == "input" {
            return format!(
                "{chain} drops what containers ask for names; it needs a rule: iifname \"{veths}\" \
                 ct status dnat ct original proto-dst 53 accept"
            );
        }
        let rules = ["iifname", "oifname"]
            .into_iter()
            .flat_map(|way| [&veths, &overlay].map(|device| format!("{way} \"{device}\" accept")));
        let rules = rules.collect::<Vec<String>>().join("; ");
        format!("{chain} drops what containers send and are sent; it needs the rules: {rules}")
    }
}

/// Whether the table, as it is listed, has rules about the engine's devices.
pub(super) fn knows(listing: &str, names: &Names) -> bool {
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
    fn chains_that_may_be_in_the_way_are_found_with_their_owners() {
        let chains = base_chains(LISTING);
        let of_iptables = chains.iter().filter(|chain| chain.is_of_iptables(Family::V4));
        assert_eq!(of_iptables.count(), 1);
        assert!(!chains.iter().any(|chain| chain.is_of_iptables(Family::V6)));
        let names = Names::new("");
        let suspects = chains.iter().filter(|chain| chain.may_refuse(&names.table()));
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
        let of_four =
            |name: &str| chains.iter().find(|chain| chain.name == name).unwrap().is_of(Family::V4);
        assert!(of_four("FORWARD") && of_four("input") && !of_four("bridged"));
    }

    #[test]
    fn who_is_in_the_way_is_told_what_to_do() {
        let chains = base_chains(LISTING);
        let names = Names::new("");
        let words =
            |name: &str| chains.iter().find(|chain| chain.name == name).unwrap().lacks(&names);
        let firewalld = words("filter_FORWARD");
        assert!(firewalld.contains("--add-interface=sh00+ --add-interface=shoalvx-00;"));
        assert!(
            words("forward").ends_with("; oifname \"sh00*\" accept; oifname \"shoalvx-00\" accept")
        );
        assert!(words("input").ends_with("proto-dst 53 accept"), "{}", words("input"));
        assert!(knows("\t\tiifname \"sh00*\" accept\n", &names));
        assert!(!knows("\t\tiifname \"eth0\" accept\n", &names));
    }
}
