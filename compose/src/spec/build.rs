//! Schema of a service's `build:` section.

use super::service::{HOSTS, PAYLOAD, ULIMITS};
use super::{Attribute, Kind, LABELS, MergeKey, NON_EMPTY_STRINGS, SET, STRINGS, VARIABLES, attr};
use crate::short_syntax;

pub(super) const BUILD: &[Attribute] = &[
    attr("additional_contexts", Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Context))),
    attr("args", VARIABLES),
    attr("cache_from", NON_EMPTY_STRINGS),
    attr("cache_to", NON_EMPTY_STRINGS),
    attr("context", Kind::Context),
    attr("dockerfile", Kind::Content),
    attr("dockerfile_inline", Kind::Text),
    attr("entitlements", STRINGS),
    attr("extra_hosts", HOSTS),
    attr("isolation", Kind::Text),
    attr("labels", LABELS),
    attr("network", Kind::Text),
    attr("no_cache", Kind::Bool),
    attr("no_cache_filter", STRINGS),
    attr("platforms", STRINGS),
    attr("privileged", Kind::Bool),
    attr("provenance", Kind::Text),
    attr("pull", Kind::Bool),
    attr("sbom", Kind::Text),
    attr("secrets", Kind::List(&PAYLOAD, MergeKey::Whole)),
    attr("shm_size", Kind::Bytes),
    attr("ssh", Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Path))),
    attr("tags", SET),
    attr("target", Kind::Text),
    attr("ulimits", ULIMITS),
];
