//! Parses and formats namespace modes, such as `network_mode` and `pid_mode`.

use std::fmt;

/// The value of a namespace mode field. Specs store its [`Display`](fmt::Display) form.
///
/// Parsing never fails, because the valid modes depend on the namespace and on the kind of spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceMode<'a> {
    /// `host`: the namespace of the node.
    Host,
    /// `container:NAME`: the namespace of the container with this name or ID.
    Container(&'a str),
    /// `service:NAME`: the namespace of a co-located task of this service.
    Service(&'a str),
    /// Any other text, such as `private`, `none` or the empty default.
    Other(&'a str),
}

impl<'a> NamespaceMode<'a> {
    /// Parses a mode.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        match text.split_once(':') {
            Some(("container", name)) => Self::Container(name),
            Some(("service", name)) => Self::Service(name),
            _ if text == "host" => Self::Host,
            _ => Self::Other(text),
        }
    }

    /// Returns the container whose namespace is shared.
    #[must_use]
    pub fn container(self) -> Option<&'a str> {
        if let Self::Container(name) = self { Some(name) } else { None }
    }

    /// Returns the service whose namespace is shared.
    #[must_use]
    pub fn service(self) -> Option<&'a str> {
        if let Self::Service(name) = self { Some(name) } else { None }
    }

    /// Returns whether a `--network` value is a mode, rather than the name of a network.
    #[must_use]
    pub fn replaces_networks(self) -> bool {
        matches!(self, Self::Host | Self::Container(_) | Self::Other("none"))
    }
}

impl fmt::Display for NamespaceMode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("host"),
            Self::Container(name) => write!(f, "container:{name}"),
            Self::Service(name) => write!(f, "service:{name}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NamespaceMode;

    #[test]
    fn formats_what_it_parsed() {
        for (text, mode) in [
            ("host", NamespaceMode::Host),
            ("container:a:b", NamespaceMode::Container("a:b")),
            ("service:vpn", NamespaceMode::Service("vpn")),
            ("service", NamespaceMode::Other("service")),
            ("host:a", NamespaceMode::Other("host:a")),
            ("", NamespaceMode::Other("")),
        ] {
            assert_eq!((NamespaceMode::parse(text), mode.to_string()), (mode, text.to_owned()));
        }
    }
}
