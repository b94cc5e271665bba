//! Schemas of top-level networks, volumes, secrets, configs and models.

use super::{
    Attribute, Kind, LABELS, MergeKey, OPTIONS, STRINGS, attr, print_always, print_if_set, required,
};

pub(super) const NETWORK: &[Attribute] = &[
    attr("attachable", Kind::Bool),
    attr("driver", Kind::Text),
    attr("driver_opts", OPTIONS),
    print_if_set("enable_ipv4", Kind::Bool),
    print_if_set("enable_ipv6", Kind::Bool),
    attr("external", Kind::Bool),
    attr("internal", Kind::Bool),
    print_always("ipam", Kind::Record(IPAM)),
    attr("labels", LABELS),
    attr("name", Kind::Text),
];

const IPAM: &[Attribute] = &[
    attr("config", Kind::List(&Kind::Record(RANGE), MergeKey::Merged("subnet"))),
    attr("driver", Kind::Text),
    attr("options", OPTIONS),
];

const RANGE: &[Attribute] = &[
    attr("aux_addresses", OPTIONS),
    attr("gateway", Kind::Text),
    attr("ip_range", Kind::Text),
    attr("subnet", Kind::Text),
];

pub(super) const VOLUME: &[Attribute] = &[
    attr("driver", Kind::Text),
    attr("driver_opts", OPTIONS),
    attr("external", Kind::Bool),
    attr("labels", LABELS),
    attr("name", Kind::Text),
    print_if_set("x-shoal-backup", BACKUP),
    attr("x-shoal-disposable", Kind::Bool),
    attr("x-shoal-mirror", Kind::Text),
    attr("x-shoal-replicas", Kind::Choice(&["shared", "separate"])),
    attr("x-shoal-shared", Kind::Bool),
];

pub(super) const BACKUP: Kind = Kind::Either(&Kind::Bool, &Kind::Record(BACKUP_SETTINGS));

const BACKUP_SETTINGS: &[Attribute] = &[
    attr("check_schedule", Kind::Text),
    attr("continuous", Kind::Choice(&["postgres"])),
    attr("credentials_secret", Kind::Text),
    print_if_set("dump", Kind::Named("command", &Kind::Record(BACKUP_DUMP))),
    attr("keep", Kind::Record(BACKUP_KEEP)),
    print_if_set("load", Kind::Named("command", &Kind::Record(BACKUP_DUMP))),
    attr("max_pause", Kind::Duration),
    attr("password_secret", Kind::Text),
    attr("repository", Kind::Text),
    attr("schedule", Kind::Text),
    print_if_set("stop", Kind::Bool),
    attr("time_zone", Kind::Text),
    attr("timeout", Kind::Duration),
];

const BACKUP_DUMP: &[Attribute] =
    &[required("command", Kind::Command), attr("service", Kind::Text), attr("user", Kind::Text)];

const BACKUP_KEEP: &[Attribute] = &[
    attr("daily", Kind::Count),
    attr("hourly", Kind::Count),
    attr("last", Kind::Count),
    attr("monthly", Kind::Count),
    attr("weekly", Kind::Count),
    attr("yearly", Kind::Count),
];

pub(super) const SECRET: &[Attribute] = &[
    attr("driver", Kind::Text),
    attr("driver_opts", OPTIONS),
    attr("environment", Kind::Text),
    attr("external", Kind::Bool),
    attr("file", Kind::Path),
    attr("labels", LABELS),
    attr("name", Kind::Text),
    attr("template_driver", Kind::Text),
];

pub(super) const CONFIG: &[Attribute] = &[
    print_if_set("content", Kind::Content),
    attr("environment", Kind::Text),
    attr("external", Kind::Bool),
    attr("file", Kind::Path),
    attr("labels", LABELS),
    attr("name", Kind::Text),
    attr("template_driver", Kind::Text),
];

pub(super) const MODEL: &[Attribute] = &[
    attr("context_size", Kind::Integer),
    required("model", Kind::Text),
    attr("name", Kind::Text),
    attr("runtime_flags", STRINGS),
];
