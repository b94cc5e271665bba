//! Evaluates another firewall's rules for the first packet of a connection.
//!
//! Only common matches are understood. A packet is reported as dropped only if that is certain, so
//! any other match counts in its favor. The opposite holds for [`Ruleset::drops_by_default`], which
//! decides whether an upgrade must keep a port open.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use crate::model::desired::Protocol;
use crate::model::firewall::Family;
use crate::model::port_range::PortRange;

/// Prefix of the iptables chains of every instance of the engine.
pub(super) const ENGINE_PREFIX: &str = "SHOAL";
/// An address from RFC 5737 that stands for a client on the Internet. No set of addresses has it.
pub(super) const EXTERNAL_CLIENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 213);

/// The chains of one table, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ruleset(pub(super) BTreeMap<String, Chain>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) has_drop_policy: bool,
    pub(super) rules: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) conditions: Vec<Condition>,
    pub(super) verdict: Verdict,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
    /// The verdict of a map whose elements are not listed.
    Unknown,
}

/// The reason why a port is closed to all clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Closure {
    /// No rule allows it.
    Default,
    /// A rule denies it by number.
    Denied,
}

/// The possible results of a chain, other than an accept or an explicit denial.
#[derive(Debug, Clone, Copy, Default)]
struct Risk {
    may_drop: bool,
    may_return: bool,
}

/// A comparison of a field with alternative values, in the notation of nftables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) field: Field,
    pub(super) values: Vec<String>,
    pub(super) is_negated: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Field {
    Family,
    InputDevice,
    OutputDevice,
    Source,
    Destination,
    Protocol,
    Port,
    /// The conntrack state or status.
    State,
    /// Whether the route to the source uses the input device.
    ReversePath,
    /// A property that the first packet of an ordinary connection lacks, such as unusual TCP flags.
    Anomaly,
    #[default]
    Unknown,
}

/// The first packet of a connection. `None` stands for any value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) family: Family,
    pub(super) input_device: Option<&'a str>,
    pub(super) output_device: Option<&'a str>,
    pub(super) source: Option<IpAddr>,
    pub(super) destination: Option<IpAddr>,
    pub(super) protocol: Protocol,
    pub(super) port: Option<u16>,
    pub(super) states: &'a [&'a str],
}

impl Packet<'_> {
    /// Any new TCP connection over IPv4.
    pub(super) const ANY: Self = Self {
        family: Family::V4,
        input_device: None,
        output_device: None,
        source: None,
        destination: None,
        protocol: Protocol::Tcp,
        port: None,
        states: &["new"],
    };
}

/// The most favorable result of traversing a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Dropped,
    Returned,
    Accepted,
}

impl Ruleset {
    /// Returns whether the base chain is certain to drop or reject the packet.
    pub(super) fn drops(&self, chain: &str, packet: &Packet<'_>) -> bool {
        let needs_port = false;
        match self.traverse(chain, packet, needs_port) {
            Outcome::Returned => self.0.get(chain).is_some_and(|chain| chain.has_drop_policy),
            outcome => outcome == Outcome::Dropped,
        }
    }

    /// Returns whether a rule that names the packet's port accepts it from some client.
    pub(super) fn opens_port(&self, chain: &str, packet: &Packet<'_>) -> bool {
        let packet = Packet { input_device: None, source: None, destination: None, ..*packet };
        let needs_port = true;
        self.traverse(chain, &packet, needs_port) == Outcome::Accepted
    }

    /// Returns why the base chain closes the packet's port to all clients, if it does. A port that
    /// the operator has restricted to certain clients is not closed.
    pub(super) fn closure(&self, chain: &str, packet: &Packet<'_>) -> Option<Closure> {
        if !self.drops(chain, packet) || self.opens_port(chain, packet) {
            return None;
        }
        Some(if self.drops_by_default(chain, packet) { Closure::Default } else { Closure::Denied })
    }

    /// Returns whether the base chain may drop the packet through its policy, or through a rule that
    /// names neither the port nor the source. A rule with unknown matches may or may not apply.
    pub(super) fn drops_by_default(&self, chain: &str, packet: &Packet<'_>) -> bool {
        let has_drop_policy = self.0.get(chain).is_some_and(|chain| chain.has_drop_policy);
        let is_explicit = false;
        let risk = self.default_risk(chain, packet, is_explicit);
        risk.may_drop || (risk.may_return && has_drop_policy)
    }

    /// Traverses a chain for [`Self::drops_by_default`].
    fn default_risk(&self, chain: &str, packet: &Packet<'_>, is_explicit: bool) -> Risk {
        let mut risk = Risk::default();
        let rules = self.operator_rules(chain);
        for (index, rule) in rules.iter().enumerate() {
            let cannot_match = |condition: &Condition| {
                matches!(condition.field, Field::Anomaly | Field::ReversePath)
                    || condition.matches(packet) == Some(false)
            };
            if rule.conditions.iter().any(cannot_match) {
                continue;
            }
            let is_zone_default = is_zone_dispatch(chain)
                && !rules[..index].last().is_some_and(Rule::enters_blocklist);
            let is_explicit = is_explicit || rule.names(Field::Port) || rule.enters_blocklist();
            let is_for_any_source = is_zone_default || !rule.names(Field::Source);

            let mut continues = false;
            match &rule.verdict {
                Verdict::Accept => {}
                Verdict::Drop => risk.may_drop |= !is_explicit && is_for_any_source,
                Verdict::Unknown => risk.may_drop |= !is_explicit,
                Verdict::Return => risk.may_return |= is_for_any_source,
                Verdict::Jump(target) | Verdict::Goto(target) => {
                    let is_explicit = is_explicit && !is_policy_chain(target);
                    let inner = self.default_risk(target, packet, is_explicit);
                    let is_jump = matches!(rule.verdict, Verdict::Jump(_));
                    risk.may_drop |= inner.may_drop;
                    risk.may_return |= inner.may_return && !is_jump && is_for_any_source;
                    continues = inner.may_return && is_jump;
                }
            }

            if !continues && rule.conditions.iter().all(|test| test.matches(packet).is_some()) {
                // A certain return counts even if the rule names the packet's source.
                risk.may_return |= rule.verdict == Verdict::Return;
                return risk;
            }
        }
        Risk { may_return: true, ..risk }
    }

    /// Returns the rules without those that deny other clients, of which a blocklist has thousands.
    pub(super) fn for_client(&self, source: IpAddr) -> Self {
        let packet = Packet { source: Some(source), ..Packet::ANY };
        let is_for_others = |condition: &Condition| {
            condition.field == Field::Source && condition.matches(&packet) == Some(false)
        };
        let is_relevant = |rule: &&Rule| {
            rule.verdict != Verdict::Drop || !rule.conditions.iter().any(is_for_others)
        };
        let narrow = |chain: &Chain| Chain {
            has_drop_policy: chain.has_drop_policy,
            rules: chain.rules.iter().filter(is_relevant).cloned().collect(),
        };
        Self(self.0.iter().map(|(name, chain)| (name.clone(), narrow(chain))).collect())
    }

    /// Divides all ports into ascending intervals, in none of which a rule tells two ports apart.
    pub(super) fn port_intervals(&self) -> Vec<PortRange> {
        let rules = self.0.values().flat_map(|chain| &chain.rules);
        let conditions = rules.flat_map(|rule| &rule.conditions);
        let on_ports = conditions.filter(|condition| condition.field == Field::Port);
        let named =
            on_ports.flat_map(|condition| &condition.values).filter_map(|value| port_range(value));

        let mut starts = BTreeSet::from([1]);
        for range in named {
            starts.insert(range.first.max(1));
            starts.extend(range.last.checked_add(1));
        }
        let ends = starts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);
        starts.iter().zip(ends).map(|(&first, last)| PortRange { first, last }).collect()
    }

    /// Counts the rules in `chain` and its targets that name the packet's port and accept it.
    pub(super) fn count_port_rules(&self, chain: &str, packet: &Packet<'_>) -> usize {
        let may_match = |rule: &&Rule| {
            rule.conditions.iter().all(|condition| condition.matches(packet) != Some(false))
        };
        let count = |rule: &Rule| match &rule.verdict {
            Verdict::Accept => usize::from(rule.names(Field::Port)),
            Verdict::Jump(target) | Verdict::Goto(target) => self.count_port_rules(target, packet),
            Verdict::Drop | Verdict::Return | Verdict::Unknown => 0,
        };
        self.operator_rules(chain).iter().filter(may_match).map(count).sum()
    }

    /// Counts the operator's rules in the chains that `chain` leads to. A drop policy counts as one.
    pub(super) fn count_rules(&self, chain: &str) -> usize {
        let mut count = usize::from(self.0.get(chain).is_some_and(|chain| chain.has_drop_policy));
        let (mut pending, mut seen) = (vec![chain], BTreeSet::new());
        while let Some(chain) = pending.pop() {
            for rule in self.operator_rules(chain) {
                if let Verdict::Jump(target) | Verdict::Goto(target) = &rule.verdict {
                    if target.starts_with(ENGINE_PREFIX) {
                        continue;
                    }
                    pending.extend(seen.insert(target).then_some(target.as_str()));
                }
                count += 1;
            }
        }
        count
    }

    /// Returns the rules of a chain, unless it is where firewalld puts the engine's rich rules.
    fn operator_rules(&self, chain: &str) -> &[Rule] {
        let is_engines = chain.contains("IN_") && chain.ends_with("_post");
        self.0.get(chain).filter(|_| !is_engines).map_or(&[], |chain| &chain.rules)
    }

    /// Returns the values of `field` that rules single out for anything but dropping.
    pub(super) fn favored(&self, field: Field) -> BTreeSet<&str> {
        let rules = self.0.values().flat_map(|chain| &chain.rules);
        let conditions =
            rules.filter(|rule| rule.verdict != Verdict::Drop).flat_map(|rule| &rule.conditions);
        conditions
            .filter(|condition| condition.field == field)
            .flat_map(|condition| &condition.values)
            .map(String::as_str)
            .collect()
    }

    /// Returns whether any rule is a strict reverse path filter.
    pub(super) fn has_strict_rp_filter(&self) -> bool {
        let rules = self.0.values().flat_map(|chain| &chain.rules);
        rules
            .flat_map(|rule| &rule.conditions)
            .any(|condition| condition.field == Field::ReversePath)
    }

    /// Traverses a chain. With `needs_port`, a rule that accepts all ports is skipped. The recursion
    /// ends because the kernel rejects loops.
    fn traverse(&self, chain: &str, packet: &Packet<'_>, needs_port: bool) -> Outcome {
        let mut best = Outcome::Dropped;
        for Rule { conditions, verdict } in self.0.get(chain).iter().flat_map(|chain| &chain.rules)
        {
            if conditions.iter().any(|condition| condition.matches(packet) == Some(false)) {
                continue;
            }
            let needs_port =
                needs_port && conditions.iter().all(|condition| condition.field != Field::Port);

            best = best.max(match verdict {
                Verdict::Accept | Verdict::Unknown if needs_port => continue,
                Verdict::Accept | Verdict::Unknown => Outcome::Accepted,
                Verdict::Drop => Outcome::Dropped,
                Verdict::Return => Outcome::Returned,
                Verdict::Goto(target) => self.traverse(target, packet, needs_port),
                Verdict::Jump(target) => match self.traverse(target, packet, needs_port) {
                    Outcome::Returned => continue,
                    outcome => outcome,
                },
            });

            // After a rule that may not match, a later rule can still give a better outcome.
            let is_certain = conditions.iter().all(|condition| condition.matches(packet).is_some());
            if best == Outcome::Accepted || is_certain {
                return best;
            }
        }
        Outcome::Returned
    }
}

impl Rule {
    /// Returns whether the rule sends certain sources to one of firewalld's blocklists.
    fn enters_blocklist(&self) -> bool {
        let (Verdict::Jump(target) | Verdict::Goto(target)) = &self.verdict else { return false };
        self.names(Field::Source) && is_blocklist_zone(target)
    }

    /// Returns whether the rule applies only to the values of `field` that it lists.
    fn names(&self, field: Field) -> bool {
        self.conditions.iter().any(|condition| {
            let is_bounded = !condition.values.iter().any(|value| is_wildcard(value));
            condition.field == field && !condition.is_negated && is_bounded
        })
    }
}

/// Returns whether a value in a match or in a map stands for every address or port.
pub(super) fn is_wildcard(value: &str) -> bool {
    matches!(value, "*" | "0.0.0.0/0" | "::/0" | "0-65535" | "1-65535" | "0:65535" | "1:65535")
}

/// Returns whether the chain stands for ufw's default policy. ufw sends the ports of SMB and DHCP
/// there by number, only to keep them out of its log (after.rules).
pub(super) fn is_policy_chain(chain: &str) -> bool {
    chain.ends_with("-skip-to-policy-input")
}

/// Returns whether the chain selects a zone of firewalld 2. It also has each zone's default verdict,
/// which names the zone's sources without being a rule against them.
pub(super) fn is_zone_dispatch(chain: &str) -> bool {
    chain.ends_with("INPUT_POLICIES")
}

/// Returns whether the chain belongs to firewalld's zone `drop` or `block`.
pub(super) fn is_blocklist_zone(chain: &str) -> bool {
    chain.ends_with("IN_drop") || chain.ends_with("IN_block")
}

impl Condition {
    /// Returns whether the packet matches, or `None` if that is unknown.
    fn matches(&self, packet: &Packet<'_>) -> Option<bool> {
        let mut is_found = false;
        for value in &self.values {
            is_found |= self.field.matches(value, packet)?;
        }
        (!matches!(self.field, Field::Anomaly | Field::Unknown))
            .then_some(is_found != self.is_negated)
    }
}

impl Field {
    fn matches(self, value: &str, packet: &Packet<'_>) -> Option<bool> {
        let is_device = |device: &str| {
            value.strip_suffix('*').map_or(device == value, |prefix| device.starts_with(prefix))
        };

        Some(match self {
            // The catch-all element of a map. It follows the others.
            _ if value == "*" => true,
            Self::Family => match packet.family {
                Family::V4 => value == "ipv4",
                Family::V6 => value != "ipv4",
            },
            Self::InputDevice => is_device(packet.input_device?),
            Self::OutputDevice => is_device(packet.output_device?),
            Self::Source if value.starts_with('@') && packet.source? == EXTERNAL_CLIENT => false,
            Self::Source => subnet(value)?.contains(&packet.source?),
            Self::Destination => subnet(value)?.contains(&packet.destination?),
            // Protocols are listed by number on a host without /etc/protocols.
            Self::Protocol => match packet.protocol {
                Protocol::Tcp => matches!(value, "tcp" | "6"),
                Protocol::Udp => matches!(value, "udp" | "17"),
                Protocol::Sctp => matches!(value, "sctp" | "132"),
            },
            Self::Port => port_range(value)?.overlaps(packet.port?.into()),
            Self::State => packet.states.contains(&value),
            Self::ReversePath | Self::Anomaly | Self::Unknown => return None,
        })
    }
}

/// Parses a subnet or a single address.
pub(super) fn subnet(value: &str) -> Option<IpNet> {
    value.parse::<IpNet>().or_else(|_| value.parse::<IpAddr>().map(IpNet::from)).ok()
}

/// Parses a port, or a range such as `8000-8010`.
fn port_range(value: &str) -> Option<PortRange> {
    let (first, last) = value.split_once('-').unwrap_or((value, value));
    Some(PortRange { first: first.parse().ok()?, last: last.parse().ok()? })
}
