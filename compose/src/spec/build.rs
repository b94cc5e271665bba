//! Schema of a service's `build:` section.

use super::service::{HOSTS, PAYLOAD, ULIMITS};
use super::{Attribute, GIVEN, Kind, LABELS, SET, Same, TEXTS, VARIABLES, a};
use crate::short_syntax;

pub(super) const BUILD: &[Attribute] = &[
    a("additional_contexts", Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Context))),
    a("args", VARIABLES),
    a("cache_from", GIVEN),
    a("cache_to", GIVEN),
    a("context", Kind::Context),
    a("dockerfile", Kind::Content),
    a("dockerfile_inline", Kind::Text),
    a("entitlements", TEXTS),
    a("extra_hosts", HOSTS),
    a("isolation", Kind::Text),
    a("labels", LABELS),
    a("network", Kind::Text),
    a("no_cache", Kind::Bool),
    a("no_cache_filter", TEXTS),
    a("platforms", TEXTS),
    a("privileged", Kind::Bool),
    a("provenance", Kind::Text),
    a("pull", Kind::Bool),
    a("sbom", Kind::Text),
    a("secrets", Kind::List(&PAYLOAD, Same::Whole)),
    a("shm_size", Kind::Bytes),
    a("ssh", Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Path))),
    a("tags", SET),
    a("target", Kind::Text),
    a("ulimits", ULIMITS),
];
