//! Schema of a service's `deploy:` section.

use super::{
    Attribute, Kind, LABELS, MergeKey, STRINGS, attr, print_always, print_if_set,
    required_with_hint,
};
use crate::short_syntax;

pub(super) const DEPLOY: &[Attribute] = &[
    attr("endpoint_mode", Kind::Text),
    attr("labels", LABELS),
    attr("mode", Kind::Text),
    print_always("placement", Kind::Record(PLACEMENT)),
    print_if_set("replicas", Kind::Count),
    print_always("resources", Kind::Record(RESOURCES)),
    print_if_set("restart_policy", Kind::Record(RESTART)),
    print_if_set("rollback_config", Kind::Record(UPDATE)),
    print_if_set("update_config", Kind::Record(UPDATE)),
    print_if_set("x-shoal-max-concurrent", Kind::Integer),
    print_if_set("x-shoal-priority", Kind::Integer),
    print_if_set("x-shoal-timeout", Kind::Duration),
];

const PLACEMENT: &[Attribute] = &[
    attr("constraints", STRINGS),
    attr("max_replicas_per_node", Kind::Integer),
    attr(
        "preferences",
        Kind::List(
            &Kind::Record(&[required_with_hint(
                "spread",
                Kind::Text,
                "a node attribute to spread over, as in {spread: node.labels.zone}",
            )]),
            MergeKey::Whole,
        ),
    ),
    attr("x-shoal-affinity", AFFINITIES),
    attr("x-shoal-anti-affinity", AFFINITIES),
    attr("x-shoal-strategy", Kind::Choice(&["spread", "pack"])),
];

const AFFINITIES: Kind = Kind::List(
    &Kind::Named(
        "service",
        &Kind::Record(&[
            attr("preferred", Kind::Bool),
            required_with_hint("service", Kind::Text, "the name of a service"),
            attr("topology", Kind::Text),
        ]),
    ),
    MergeKey::Whole,
);

const RESOURCES: &[Attribute] = &[
    print_if_set("limits", Kind::Record(RESOURCE_VALUES)),
    print_if_set("reservations", Kind::Record(RESOURCE_VALUES)),
];

const RESOURCE_VALUES: &[Attribute] = &[
    attr("cpus", Kind::Float),
    attr("devices", DEVICE_REQUESTS),
    attr("generic_resources", Kind::List(&Kind::Record(GENERIC), MergeKey::Whole)),
    attr("memory", Kind::Bytes),
    attr("pids", Kind::Integer),
];

const GENERIC: &[Attribute] = &[required_with_hint(
    "discrete_resource_spec",
    Kind::Record(&[
        required_with_hint("kind", Kind::Text, "a name such as gpu"),
        required_with_hint("value", Kind::Integer, "a count"),
    ]),
    "a kind and a number, as in {kind: gpu, value: 2}",
)];

pub(super) const DEVICE_REQUESTS: Kind = Kind::List(
    &Kind::Short(short_syntax::device_request, &Kind::Record(DEVICE_REQUEST)),
    MergeKey::Whole,
);

const DEVICE_REQUEST: &[Attribute] = &[
    attr("capabilities", STRINGS),
    attr("count", Kind::Integer),
    attr("device_ids", STRINGS),
    attr("driver", Kind::Text),
    attr("options", LABELS),
];

const RESTART: &[Attribute] = &[
    attr("condition", Kind::Text),
    print_if_set("delay", Kind::Duration),
    print_if_set("max_attempts", Kind::Integer),
    print_if_set("window", Kind::Duration),
];

const UPDATE: &[Attribute] = &[
    attr("delay", Kind::Duration),
    attr("failure_action", Kind::Text),
    attr("max_failure_ratio", Kind::Float),
    attr("monitor", Kind::Duration),
    attr("order", Kind::Choice(&["start-first", "stop-first"])),
    print_if_set("parallelism", Kind::Integer),
    print_if_set("x-shoal-canary", Kind::Record(CANARY)),
    print_if_set("x-shoal-progress-deadline", Kind::Duration),
];

const CANARY: &[Attribute] = &[
    required_with_hint("for", Kind::Text, "approval, or a duration such as 10m"),
    print_if_set("replicas", Kind::Integer),
];
