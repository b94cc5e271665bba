//! Classifies networks in Docker's terms and looks them up by name.

use crate::v1::{Network, NetworkSpec};

/// Shorter ID prefixes could be the name of a network that does not exist yet, such as `01`.
const MIN_PREFIX_LEN: usize = 3;

impl Network {
    /// Returns the network's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.spec.as_ref().map_or("", |spec| &spec.name)
    }

    /// Returns whether the network exists on one node only. This includes the built-in networks.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.spec.as_ref().is_some_and(|spec| !spec.node_id.is_empty())
    }

    /// Returns whether this is one of the networks that every node has.
    #[must_use]
    pub fn is_builtin(&self) -> bool {
        self.is_local() && ["bridge", "host", "none"].contains(&self.name())
    }

    /// Returns the first network with the name or ID `text`, or else the only one whose generated
    /// ID starts with it.
    #[must_use]
    pub fn find<'a>(networks: &'a [Self], text: &str) -> Option<&'a Self> {
        let by_name = networks.iter().find(|network| network.name() == text);
        by_name.or_else(|| networks.iter().find(|network| network.id == text)).or_else(|| {
            let is_prefix =
                text.len() >= MIN_PREFIX_LEN && text.starts_with(|c: char| c.is_ascii_digit());
            let mut matching =
                networks.iter().filter(|network| is_prefix && network.id.starts_with(text));
            matching.next().filter(|_| matching.next().is_none())
        })
    }
}

impl NetworkSpec {
    /// Returns the Docker name of the network's driver.
    #[must_use]
    pub fn driver(&self) -> &str {
        match (&self.lan, self.name.as_str()) {
            (Some(lan), _) => &lan.driver,
            _ if self.node_id.is_empty() => "overlay",
            (None, "host") => "host",
            (None, "none") => "null",
            _ => "bridge",
        }
    }

    /// Returns the Docker name of the network's scope.
    #[must_use]
    pub fn scope(&self) -> &'static str {
        if self.node_id.is_empty() { "swarm" } else { "local" }
    }
}
