//! Namespaces that a service shares with its node or with another service.

use shoal_proto::spec::colocation::OF_SERVICE;

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::Names;

/// A mode of which `own` are those that say nothing of another container.
pub(super) fn read(
    names: &Names<'_>,
    service: &str,
    section: &mut Section<'_>,
    key: &str,
    own: &[&str],
    log: &mut Log,
) -> String {
    let mode = section.parsed(key, log, |text| {
        let other = match (text.strip_prefix(OF_SERVICE), text.strip_prefix("container:")) {
            (Some(other), _) => Some(other),
            // Another service's, called so in the same file.
            (None, Some(name)) => Some(names.contained(name).ok_or_else(|| {
                format!(
                    "container {name:?} is of no service of this file, and may be on any node; want \
                     service:NAME"
                )
            })?),
            (None, None) => None,
        };
        match other {
            Some(other) if other == service => Err("it is the service itself".to_owned()),
            Some(other) if names.is_scheduled(other) => {
                Err(format!("{other} has a schedule, and no container between its runs"))
            }
            Some(other) => Ok(format!("{OF_SERVICE}{}", names.full(other))),
            None if own.contains(&text) => Ok(text.to_owned()),
            None => Err(format!("{text:?} is unknown; want {} or service:NAME", own.join(", "))),
        }
    });
    mode.unwrap_or_default()
}
