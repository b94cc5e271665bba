//! iptables tables and chain names. Chain names include the instance name, so that agents on the
//! same host do not collide.

use std::fmt;

use crate::model::name::InstanceNames;

/// An iptables table. Tables are updated in this order, so that filtering is in place before NAT
/// forwards any packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Table {
    Filter,
    Raw,
    Mangle,
    Nat,
}

impl Table {
    pub(super) const ALL: [Self; 4] = [Self::Filter, Self::Raw, Self::Mangle, Self::Nat];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|table| table.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Raw => "raw",
            Self::Mangle => "mangle",
            Self::Nat => "nat",
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The built-in chains. Each jumps to the engine's chain with the same suffix.
pub(super) const HOOKS: [&str; 5] = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];

/// Maximum length of a chain name (`XT_EXTENSION_MAXNAMELEN` without the terminating NUL).
const MAX_NAME_LEN: usize = 28;
/// Maximum length of the instance prefix, given the longest name in [`HOOKS`].
const MAX_PREFIX_LEN: usize = MAX_NAME_LEN - "-POSTROUTING".len();
const DIGITS: usize = 11;

/// Generator of one engine's chain names.
#[derive(Debug, Clone)]
pub(crate) struct Chains {
    prefix: String,
}

impl Chains {
    pub(crate) fn new(names: &InstanceNames) -> Self {
        let table = names.table();
        // Hash other names, so that instance `a` neither claims the chains of `a-b` nor collides
        // with `A`.
        let is_plain =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        let prefix = if table.len() <= MAX_PREFIX_LEN && table.bytes().all(is_plain) {
            table.to_uppercase()
        } else {
            format!("SHOAL_{}", &hex(&table)[..MAX_PREFIX_LEN - "SHOAL_".len()])
        };
        Self { prefix }
    }

    /// Returns `name` with the instance prefix.
    pub(crate) fn named(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }

    /// Returns the prefix of the chains that copy the host's input rules. The backend does not own
    /// them.
    pub(crate) fn copy_prefix(&self) -> String {
        format!("{}.", self.prefix)
    }

    /// Returns a fixed-length chain name derived from a hash of `key`.
    pub(super) fn hashed(&self, key: &str) -> String {
        self.named(&hex(key)[..DIGITS])
    }

    pub(super) fn is_own(&self, chain: &str) -> bool {
        chain.strip_prefix(&self.prefix).is_some_and(|rest| rest.starts_with('-'))
    }

    /// Returns the built-in chain that jumps to `chain`, if any.
    pub(super) fn hook(&self, chain: &str) -> Option<&'static str> {
        let name = chain.strip_prefix(&self.prefix)?.strip_prefix('-')?;
        HOOKS.into_iter().find(|hook| *hook == name)
    }
}

fn hex(key: &str) -> String {
    format!("{:016x}", shoal_proto::stable_hash(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_limit_and_are_unique_per_instance() {
        let instances = ["", "b", "a-b", "a", "A", "an_instance_with_a_very_long_name"];
        let all: Vec<Chains> = instances.map(|name| Chains::new(&InstanceNames::new(name))).into();
        for (number, own) in all.iter().enumerate() {
            for chain in [own.named("POSTROUTING"), own.hashed("vip_web_0")] {
                assert!(chain.len() <= MAX_NAME_LEN, "{chain}");
                let owners: Vec<usize> =
                    (0..all.len()).filter(|other| all[*other].is_own(&chain)).collect();
                assert_eq!(owners, [number], "{chain}");
            }
        }
        assert_eq!(all[0].hook("SHOAL-INPUT"), Some("INPUT"));
        assert_eq!(all[0].hook(&all[0].named("NETWORKS")), None);
        assert_eq!(all[1].named("INPUT"), "SHOAL_B-INPUT");
    }
}
