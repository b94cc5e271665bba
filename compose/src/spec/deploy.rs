//! Schema of a service's `deploy:` section.

use super::{Attribute, Kind, LABELS, Same, TEXTS, a, always, there, wanted};
use crate::short_syntax;

pub(super) const DEPLOY: &[Attribute] = &[
    a("endpoint_mode", Kind::Text),
    a("labels", LABELS),
    a("mode", Kind::Text),
    always("placement", Kind::Record(PLACEMENT)),
    there("replicas", Kind::Count),
    always("resources", Kind::Record(RESOURCES)),
    there("restart_policy", Kind::Record(RESTART)),
    there("rollback_config", Kind::Record(UPDATE)),
    there("update_config", Kind::Record(UPDATE)),
    there("x-shoal-max-concurrent", Kind::Whole),
    there("x-shoal-priority", Kind::Whole),
];

const PLACEMENT: &[Attribute] = &[
    a("constraints", TEXTS),
    a("max_replicas_per_node", Kind::Whole),
    a(
        "preferences",
        Kind::List(
            &Kind::Record(&[wanted(
                "spread",
                Kind::Text,
                "a node attribute to spread over, as in {spread: node.labels.zone}",
            )]),
            Same::Whole,
        ),
    ),
    a("x-shoal-affinity", AFFINITIES),
    a("x-shoal-anti-affinity", AFFINITIES),
    a("x-shoal-strategy", Kind::Choice(&["spread", "pack"])),
];

const AFFINITIES: Kind = Kind::List(
    &Kind::Named(
        "service",
        &Kind::Record(&[
            a("preferred", Kind::Bool),
            wanted("service", Kind::Text, "the name of a service"),
            a("topology", Kind::Text),
        ]),
    ),
    Same::Whole,
);

const RESOURCES: &[Attribute] =
    &[there("limits", Kind::Record(AMOUNTS)), there("reservations", Kind::Record(AMOUNTS))];

const AMOUNTS: &[Attribute] = &[
    a("cpus", Kind::Fraction),
    a("devices", DEVICE_REQUESTS),
    a("generic_resources", Kind::List(&Kind::Record(GENERIC), Same::Whole)),
    a("memory", Kind::Bytes),
    a("pids", Kind::Whole),
];

const GENERIC: &[Attribute] = &[wanted(
    "discrete_resource_spec",
    Kind::Record(&[
        wanted("kind", Kind::Text, "a name such as gpu"),
        wanted("value", Kind::Whole, "a count"),
    ]),
    "a kind and a number, as in {kind: gpu, value: 2}",
)];

pub(super) const DEVICE_REQUESTS: Kind = Kind::List(
    &Kind::Short(short_syntax::device_request, &Kind::Record(DEVICE_REQUEST)),
    Same::Whole,
);

const DEVICE_REQUEST: &[Attribute] = &[
    a("capabilities", TEXTS),
    a("count", Kind::Whole),
    a("device_ids", TEXTS),
    a("driver", Kind::Text),
    a("options", LABELS),
];

const RESTART: &[Attribute] = &[
    a("condition", Kind::Text),
    there("delay", Kind::Duration),
    there("max_attempts", Kind::Whole),
    there("window", Kind::Duration),
];

const UPDATE: &[Attribute] = &[
    a("delay", Kind::Duration),
    a("failure_action", Kind::Text),
    a("max_failure_ratio", Kind::Fraction),
    a("monitor", Kind::Duration),
    a("order", Kind::Choice(&["start-first", "stop-first"])),
    there("parallelism", Kind::Whole),
    there("x-shoal-progress-deadline", Kind::Duration),
];
