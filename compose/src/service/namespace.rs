//! Converts attributes that share a namespace with the host or with another service.

use shoal_proto::spec::namespace::NamespaceMode;

use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::stack::ProjectIndex;

/// Converts the namespace mode in `key`. `keywords` lists the valid values other than
/// `service:NAME` and `container:NAME`.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    service: &str,
    section: &mut Section<'_>,
    key: &str,
    keywords: &[&str],
    log: &mut Log,
) -> String {
    let mode = section.parsed(key, log, |text| {
        let other = match NamespaceMode::parse(text) {
            NamespaceMode::Service(other) => Some(other),
            // The name must be the `container_name` of a service in this project.
            NamespaceMode::Container(name) => {
                Some(names.service_by_container_name(name).ok_or_else(|| {
                    format!(
                        "container {name:?} does not belong to a service in this file and may be \
                         on any node; use service:NAME"
                    )
                })?)
            }
            _ => None,
        };
        match other {
            Some(other) if other == service => {
                Err("a service cannot share a namespace with itself".to_owned())
            }
            Some(other) if names.is_scheduled(other) => Err(format!(
                "cannot share a namespace with {other}: a scheduled job has no container \
                     between runs"
            )),
            Some(other) => Ok(NamespaceMode::Service(&names.qualified_name(other)).to_string()),
            None if keywords.contains(&text) => Ok(text.to_owned()),
            None => Err(format!(
                "invalid value {text:?}: expected {} or service:NAME",
                keywords.join(", ")
            )),
        }
    });
    mode.unwrap_or_default()
}
