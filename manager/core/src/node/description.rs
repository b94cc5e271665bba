//! Validates what a node says about itself.

use prost::Message;
use shoal_proto::v1::NodeDescription;

use crate::store::text::MAX_NAME_LEN;

/// Maximum number of ports that a node reserves for its agent.
const MAX_AGENT_PORTS: usize = 16;
/// Maximum encoded size of a node description in bytes. Enough for about ten thousand volumes.
const MAX_DESCRIPTION_BYTES: usize = 1 << 20;

/// An invalid report from a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObservedError {
    /// The node would keep too many ports from services.
    #[error("a node may reserve at most {MAX_AGENT_PORTS} single ports for its agent")]
    AgentPorts,
    /// The node description exceeds the size limit.
    #[error(
        "the node description, including its volume list, is {size} bytes and exceeds the limit \
         of {MAX_DESCRIPTION_BYTES}; remove unneeded volumes or labels"
    )]
    TooLarge {
        /// Encoded size in bytes.
        size: usize,
    },
    /// A name or address is too long or contains control characters.
    #[error("{what} of a node must be printable and at most {MAX_NAME_LEN} bytes long")]
    Name {
        /// Description of the invalid field.
        what: &'static str,
    },
}

/// Validates a node description.
///
/// # Errors
///
/// Returns an error if it is too large or a displayed field contains control characters.
pub fn check_description(description: &NodeDescription) -> Result<(), ObservedError> {
    check_name("the agent version", &description.agent_version)?;
    check_name("the kernel version", &description.kernel_version)?;
    check_name("the operating system", &description.operating_system)?;
    for name in
        description.platform.iter().flat_map(|own| [&own.os, &own.architecture, &own.variant])
    {
        check_name("the platform", name)?;
    }
    if description.agent_ports.len() > MAX_AGENT_PORTS
        || description.agent_ports.iter().any(|port| port.extra_ports != 0)
    {
        return Err(ObservedError::AgentPorts);
    }
    description.agent_ports.iter().try_for_each(|port| check_name("a port's name", &port.name))?;
    match description.encoded_len() {
        size if size > MAX_DESCRIPTION_BYTES => Err(ObservedError::TooLarge { size }),
        _ => Ok(()),
    }
}

/// Validates a node's name or address. Empty values are allowed.
///
/// # Errors
///
/// Returns an error if the value is too long or contains control characters.
pub fn check_name(what: &'static str, name: &str) -> Result<(), ObservedError> {
    match name.len() > MAX_NAME_LEN || name.contains(char::is_control) {
        true => Err(ObservedError::Name { what }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_an_oversized_platform() {
        let mut description = NodeDescription::default();
        description.platform.get_or_insert_default().variant = "v".repeat(MAX_NAME_LEN + 1);
        assert!(check_description(&description).is_err());
    }

    #[test]
    fn rejects_terminal_escapes_in_version() {
        let agent_version = "\u{1b}[2J".to_owned();
        assert!(
            check_description(&NodeDescription { agent_version, ..Default::default() }).is_err()
        );
    }
}
