//! Converts attributes that share a namespace with the host or with another service.

use shoal_proto::spec::colocation::OF_SERVICE;

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::Names;

/// Converts the namespace mode in `key`. `own` lists the valid values other than `service:NAME` and
/// `container:NAME`.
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
            // The name must be the `container_name` of a service in this project.
            (None, Some(name)) => Some(names.contained(name).ok_or_else(|| {
                format!(
                    "container {name:?} does not belong to a service in this file and may be on \
                     any node; use service:NAME"
                )
            })?),
            (None, None) => None,
        };
        match other {
            Some(other) if other == service => Err("a service cannot share a namespace with itself".to_owned()),
            Some(other) if names.is_scheduled(other) => {
                Err(format!("cannot share a namespace with {other}: a scheduled job has no container \
                     between runs"))
            }
            Some(other) => Ok(format!("{OF_SERVICE}{}", names.full(other))),
            None if own.contains(&text) => Ok(text.to_owned()),
            None => Err(format!("invalid value {text:?}: expected {} or service:NAME", own.join(", "))),
        }
    });
    mode.unwrap_or_default()
}
