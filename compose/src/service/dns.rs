//! Converts `dns`, `dns_search` and `dns_opt`.

use shoal_proto::net::resolver;
use shoal_proto::v1::ContainerSpec;

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

pub(super) fn read(section: &mut Section<'_>, spec: &mut ContainerSpec, log: &mut Log) {
    let server = |text: &str| resolver::server(text).map(|server| server.to_string());
    spec.dns = parse_items(section, "dns", log, server);
    spec.dns_search = parse_items(section, "dns_search", log, resolver::word);
    spec.dns_options = parse_items(section, "dns_opt", log, resolver::word);
}

fn parse_items<E: ToString>(
    section: &mut Section<'_>,
    key: &str,
    log: &mut Log,
    parse: impl Fn(&str) -> Result<String, E>,
) -> Vec<String> {
    let path = section.key_path(key);
    let read = section.items(key).iter().filter_map(|item| {
        parse(item.as_text()?)
            .map_err(|error| log.error(item.location, format!("{path}: {}", error.to_string())))
            .ok()
    });
    read.collect()
}
