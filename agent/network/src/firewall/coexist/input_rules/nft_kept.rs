//! Rewrites nftables rules for the ports that an upgrade keeps open, so that only a verdict for a
//! named port or source can drop a packet.

use crate::firewall::coexist::iptables_parser::words;
use crate::firewall::coexist::ruleset::{is_blocklist_zone, is_wildcard, is_zone_dispatch};

/// Suffix of the chains with the rewritten rules.
pub(super) const KEPT: &str = ".kept";

/// The property that a rule singles out, from the weakest to the strongest claim on a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Naming {
    /// The rule cannot drop the packet.
    Nothing,
    /// The rule can drop the packet, but the chains that it leads to are rewritten.
    Source,
    /// The rule and the chains that it leads to apply unchanged.
    Port,
}

impl Naming {
    /// Classifies a rule by its matches. The elements of its verdict map are judged one by one.
    pub(super) fn of(rule: &[&str]) -> Self {
        let names = |field: &str| {
            (0..rule.len()).any(|index| rule[index] == field && is_bounded(&rule[index + 1..]))
        };
        let enters_blocklist = rule.last().is_some_and(|target| is_blocklist_zone(target));
        if names("dport") || (names("saddr") && enters_blocklist) {
            Self::Port
        } else if names("saddr") {
            Self::Source
        } else {
            Self::Nothing
        }
    }

    /// Returns the suffix of the copy of a named verdict map that such rules look up.
    pub(super) fn map_suffix(self) -> &'static str {
        match self {
            Self::Nothing => KEPT,
            Self::Source => ".kept.source",
            Self::Port => ".kept.port",
        }
    }
}

/// Returns whether the words after a field limit it to some of its values.
fn is_bounded(mut words: &[&str]) -> bool {
    // The field can start a concatenation, as in `tcp dport . ip saddr != @allowed`.
    while let [".", rest @ ..] = words {
        let is_field = |word: &&&str| word.chars().all(char::is_alphanumeric) && **word != "vmap";
        words = &rest[rest.iter().take_while(is_field).count()..];
    }
    words.first().is_some_and(|word| *word != "!=" && !is_wildcard(word))
}

/// Returns the equivalent of a rule of `chain`, or `None` if it has none.
pub(super) fn rule(chain: &str, rule: &str) -> Option<String> {
    let words = words(rule);
    let naming = Naming::of(&words);
    let is_default =
        naming == Naming::Nothing || (naming == Naming::Source && is_zone_dispatch(chain));
    if is_default && words.contains(&"reject") {
        return None;
    }
    Some(Rewriter::new(naming, false).line(&words))
}

/// Returns the lines of a named verdict map, for rules that have `naming`.
pub(super) fn map(lines: &[&str], naming: Naming) -> Vec<String> {
    let mut rewriter = Rewriter::new(naming, true);
    lines.iter().map(|line| rewriter.line(&words(line))).collect()
}

/// Rewrites the verdicts of a rule or a map.
struct Rewriter {
    naming: Naming,
    is_in_map: bool,
    /// Whether the current element of a map matches everything, and therefore names nothing.
    is_catch_all: bool,
}

impl Rewriter {
    fn new(naming: Naming, is_in_map: bool) -> Self {
        Self { naming, is_in_map, is_catch_all: false }
    }

    fn line(&mut self, words: &[&str]) -> String {
        let mut result = Vec::new();
        let mut previous = "";
        for word in words {
            let (bare, comma) = word.strip_suffix(',').map_or((*word, ""), |bare| (bare, ","));
            self.is_in_map |= previous == "vmap";
            self.is_catch_all |= self.is_in_map && is_wildcard(bare);
            let naming = if self.is_catch_all { Naming::Nothing } else { self.naming };

            result.push(match (previous, bare) {
                ("jump" | "goto", target) if target != "{" && naming < Naming::Port => {
                    format!("{target}{KEPT}{comma}")
                }
                (_, "drop") if naming == Naming::Nothing => format!("continue{comma}"),
                ("vmap", map) if map.starts_with('@') => format!("{map}{}", naming.map_suffix()),
                _ => (*word).to_owned(),
            });
            self.is_catch_all &= comma.is_empty();
            previous = word;
        }
        result.join(" ")
    }
}
