//! Schemas of top-level networks, volumes, secrets, configs and models.

use super::{Attribute, Kind, LABELS, OPTIONS, Same, TEXTS, a, always, needed, there};

pub(super) const NETWORK: &[Attribute] = &[
    a("attachable", Kind::Bool),
    a("driver", Kind::Text),
    a("driver_opts", OPTIONS),
    there("enable_ipv4", Kind::Bool),
    there("enable_ipv6", Kind::Bool),
    a("external", Kind::Bool),
    a("internal", Kind::Bool),
    always("ipam", Kind::Record(IPAM)),
    a("labels", LABELS),
    a("name", Kind::Text),
];

const IPAM: &[Attribute] = &[
    a("config", Kind::List(&Kind::Record(RANGE), Same::Merged("subnet"))),
    a("driver", Kind::Text),
    a("options", OPTIONS),
];

const RANGE: &[Attribute] = &[
    a("aux_addresses", OPTIONS),
    a("gateway", Kind::Text),
    a("ip_range", Kind::Text),
    a("subnet", Kind::Text),
];

pub(super) const VOLUME: &[Attribute] = &[
    a("driver", Kind::Text),
    a("driver_opts", OPTIONS),
    a("external", Kind::Bool),
    a("labels", LABELS),
    a("name", Kind::Text),
    a("x-shoal-movable", Kind::Bool),
];

pub(super) const SECRET: &[Attribute] = &[
    a("driver", Kind::Text),
    a("driver_opts", OPTIONS),
    a("environment", Kind::Text),
    a("external", Kind::Bool),
    a("file", Kind::Path),
    a("labels", LABELS),
    a("name", Kind::Text),
    a("template_driver", Kind::Text),
];

pub(super) const CONFIG: &[Attribute] = &[
    there("content", Kind::Content),
    a("environment", Kind::Text),
    a("external", Kind::Bool),
    a("file", Kind::Path),
    a("labels", LABELS),
    a("name", Kind::Text),
    a("template_driver", Kind::Text),
];

pub(super) const MODEL: &[Attribute] = &[
    a("context_size", Kind::Whole),
    needed("model", Kind::Text),
    a("name", Kind::Text),
    a("runtime_flags", TEXTS),
];
