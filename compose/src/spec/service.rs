//! Schema of a service's attributes.

use super::build::BUILD;
use super::deploy::{DEPLOY, DEVICE_REQUESTS};
use super::ingress::ROUTES;
use super::{
    Attribute, Kind, LABELS, MergeKey, NON_EMPTY_SET, OPTIONS, SET, STRINGS, VARIABLES, attr,
    print_always, print_if_false, print_if_set, required, required_with_hint,
};
use crate::name::check_container_name;
use crate::service::check_policy;
use crate::short_syntax;

pub(super) const SERVICE: &[Attribute] = &[
    attr("annotations", LABELS),
    print_if_set("attach", Kind::Bool),
    print_if_set("blkio_config", Kind::Record(BLKIO)),
    print_if_set("build", Kind::Named("context", &Kind::Record(BUILD))),
    attr("cap_add", SET),
    attr("cap_drop", SET),
    attr("cgroup", Kind::Choice(&["host", "private"])),
    attr("cgroup_parent", Kind::Text),
    // Swarm's name for `cgroup`.
    attr("cgroupns_mode", Kind::Text),
    print_always("command", Kind::Command),
    attr("configs", Kind::List(&PAYLOAD, MergeKey::By(short_syntax::config_target))),
    attr("container_name", Kind::Checked(check_container_name)),
    attr("cpu_count", Kind::Integer),
    attr("cpu_percent", Kind::Float),
    attr("cpu_period", Kind::Integer),
    attr("cpu_quota", Kind::Integer),
    attr("cpu_rt_period", Kind::Integer),
    attr("cpu_rt_runtime", Kind::Integer),
    attr("cpu_shares", Kind::Integer),
    attr("cpus", Kind::Float),
    attr("cpuset", Kind::Text),
    print_if_set("credential_spec", Kind::Record(CREDENTIALS)),
    attr(
        "depends_on",
        Kind::Short(short_syntax::dependencies, &Kind::Map(&Kind::Record(DEPENDENCY))),
    ),
    print_if_set("deploy", Kind::Record(DEPLOY)),
    print_if_set("develop", Kind::Record(DEVELOP)),
    attr("device_cgroup_rules", STRINGS),
    attr(
        "devices",
        Kind::List(
            &Kind::Short(short_syntax::device, &Kind::Record(DEVICE)),
            MergeKey::Field("target"),
        ),
    ),
    attr("dns", NON_EMPTY_SET),
    attr("dns_opt", NON_EMPTY_SET),
    attr("dns_search", NON_EMPTY_SET),
    attr("domainname", Kind::Text),
    print_always("entrypoint", Kind::Command),
    attr(
        "env_file",
        Kind::Short(short_syntax::wrap_in_list, &Kind::List(&ENV_FILE, MergeKey::Field("path"))),
    ),
    attr("environment", VARIABLES),
    attr("expose", SET),
    attr("extends", Kind::Named("service", &Kind::Record(EXTENDS))),
    attr("external_links", STRINGS),
    attr("extra_hosts", HOSTS),
    attr("gpus", Kind::Short(short_syntax::gpus, &DEVICE_REQUESTS)),
    attr("group_add", STRINGS),
    print_if_set("healthcheck", Kind::Record(HEALTHCHECK)),
    attr("hostname", Kind::Text),
    attr("image", Kind::Text),
    print_if_set("init", Kind::Bool),
    attr("ipc", Kind::Text),
    attr("isolation", Kind::Text),
    attr("label_file", Kind::List(&Kind::Path, MergeKey::Whole)),
    attr("labels", LABELS),
    attr("links", SET),
    print_if_set("logging", Kind::TaggedRecord("driver", LOGGING)),
    attr("mac_address", Kind::Text),
    attr("mem_limit", Kind::Bytes),
    attr("mem_reservation", Kind::Bytes),
    print_if_set("mem_swappiness", Kind::Bytes),
    attr("memswap_limit", Kind::Bytes),
    attr("models", Kind::Short(short_syntax::names, &Kind::Map(&Kind::Record(MODEL)))),
    attr("network_mode", Kind::Text),
    attr("networks", Kind::Short(short_syntax::names, &Kind::Map(&Kind::Record(ATTACHMENT)))),
    attr("oom_kill_disable", Kind::Bool),
    attr("oom_score_adj", Kind::Integer),
    attr("pid", Kind::Text),
    attr("pids_limit", Kind::Integer),
    attr("platform", Kind::Text),
    attr(
        "ports",
        Kind::Short(
            short_syntax::ports,
            &Kind::List(&Kind::Record(PORT), MergeKey::By(short_syntax::port_key)),
        ),
    ),
    attr("post_start", Kind::List(&Kind::Record(HOOK), MergeKey::Whole)),
    attr("pre_start", Kind::List(&Kind::Record(HOOK), MergeKey::Whole)),
    attr("pre_stop", Kind::List(&Kind::Record(HOOK), MergeKey::Whole)),
    attr("privileged", Kind::Bool),
    attr("profiles", SET),
    print_if_set("provider", Kind::Record(PROVIDER)),
    attr("pull_policy", Kind::Checked(check_policy)),
    attr("pull_refresh_after", Kind::Text),
    attr("read_only", Kind::Bool),
    attr("restart", Kind::Text),
    attr("runtime", Kind::Text),
    print_if_set("scale", Kind::Count),
    attr("secrets", Kind::List(&PAYLOAD, MergeKey::By(short_syntax::secret_target))),
    attr("security_opt", STRINGS),
    attr("shm_size", Kind::Bytes),
    attr("stdin_open", Kind::Bool),
    print_if_set("stop_grace_period", Kind::Duration),
    attr("stop_signal", Kind::Text),
    attr("storage_opt", OPTIONS),
    attr("sysctls", LABELS),
    attr("tmpfs", SET),
    attr("tty", Kind::Bool),
    attr("ulimits", ULIMITS),
    attr("use_api_socket", Kind::Bool),
    attr("user", Kind::Text),
    attr("userns_mode", Kind::Text),
    attr("uts", Kind::Text),
    attr(
        "volumes",
        Kind::List(
            &Kind::Short(short_syntax::volume, &Kind::Record(VOLUME)),
            MergeKey::Field("target"),
        ),
    ),
    attr("volumes_from", STRINGS),
    attr("working_dir", Kind::Text),
    attr("x-shoal-cloud-metadata", Kind::Bool),
    attr("x-shoal-docker-socket", Kind::Choice(&["admin", "viewer"])),
    attr("x-shoal-fencing", Kind::Bool),
    print_if_set("x-shoal-image-update", Kind::Named("mode", &Kind::Record(IMAGE_UPDATE))),
    attr("x-shoal-ingress", ROUTES),
    attr("x-shoal-on-unhealthy", Kind::Choice(&["report", "restart"])),
    print_if_set("x-shoal-schedule", Kind::Named("cron", &Kind::Record(SCHEDULE))),
    attr("x-shoal-sticky", Kind::Bool),
];

const IMAGE_UPDATE: &[Attribute] = &[
    attr("interval", Kind::Duration),
    required_with_hint("mode", Kind::Choice(&["notify", "auto", "none"]), "notify, auto or none"),
    attr("schedule", Kind::Text),
    attr("time_zone", Kind::Text),
    attr("window", Kind::Duration),
];

const SCHEDULE: &[Attribute] = &[
    attr("concurrency", Kind::Choice(&["forbid", "allow", "replace"])),
    required_with_hint("cron", Kind::Text, "five fields, as in \"*/5 * * * *\""),
    attr("starting_deadline", Kind::Duration),
    attr("suspended", Kind::Bool),
    attr("time_zone", Kind::Text),
];

/// A list of `NAME=ADDRESS` strings. A name may have several addresses.
pub(super) const HOSTS: Kind =
    Kind::Short(short_syntax::hosts, &Kind::List(&Kind::Text, MergeKey::Text));

pub(super) const ULIMITS: Kind = Kind::Map(&Kind::Either(&Kind::Integer, &Kind::Record(ULIMIT)));

const ULIMIT_HINT: &str = "both soft and hard, or one number for both";

const ULIMIT: &[Attribute] = &[
    required_with_hint("hard", Kind::Integer, ULIMIT_HINT),
    required_with_hint("soft", Kind::Integer, ULIMIT_HINT),
];

/// A service's reference to a secret or config.
pub(super) const PAYLOAD: Kind = Kind::Named(
    "source",
    &Kind::Record(&[
        attr("gid", Kind::Text),
        print_if_set("mode", Kind::Mode),
        required("source", Kind::Text),
        attr("target", Kind::Text),
        attr("uid", Kind::Text),
        attr("x-shoal-env", Kind::Text),
    ]),
);

const BLKIO: &[Attribute] = &[
    attr("device_read_bps", Kind::List(&Kind::Record(RATE), MergeKey::Whole)),
    attr("device_read_iops", Kind::List(&Kind::Record(RATE), MergeKey::Whole)),
    attr("device_write_bps", Kind::List(&Kind::Record(RATE), MergeKey::Whole)),
    attr("device_write_iops", Kind::List(&Kind::Record(RATE), MergeKey::Whole)),
    attr("weight", Kind::Integer),
    attr("weight_device", Kind::List(&Kind::Record(WEIGHT), MergeKey::Whole)),
];

const RATE: &[Attribute] = &[attr("path", Kind::Text), attr("rate", Kind::Bytes)];

const WEIGHT: &[Attribute] = &[attr("path", Kind::Text), attr("weight", Kind::Integer)];

const CREDENTIALS: &[Attribute] =
    &[attr("config", Kind::Text), attr("file", Kind::Text), attr("registry", Kind::Text)];

const DEPENDENCY: &[Attribute] = &[
    attr(
        "condition",
        Kind::Choice(&["service_started", "service_healthy", "service_completed_successfully"]),
    ),
    print_if_set("required", Kind::Bool),
    attr("restart", Kind::Bool),
];

const DEVELOP: &[Attribute] = &[attr("watch", Kind::List(&Kind::Record(WATCH), MergeKey::Whole))];

const WATCH: &[Attribute] = &[
    required("action", Kind::Choice(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"])),
    print_always("exec", Kind::Record(HOOK)),
    attr("ignore", STRINGS),
    attr("include", STRINGS),
    attr("initial_sync", Kind::Bool),
    required("path", Kind::Path),
    attr("target", Kind::Text),
];

const HOOK: &[Attribute] = &[
    print_always("command", Kind::Command),
    attr("environment", VARIABLES),
    attr("image", Kind::Text),
    attr("per_replica", Kind::Bool),
    attr("privileged", Kind::Bool),
    attr("user", Kind::Text),
    attr("working_dir", Kind::Text),
];

const DEVICE: &[Attribute] =
    &[attr("permissions", Kind::Text), required("source", Kind::Text), attr("target", Kind::Text)];

const ENV_FILE: Kind = Kind::Named(
    "path",
    &Kind::Record(&[
        attr("format", Kind::Text),
        required("path", Kind::Path),
        print_if_false("required", Kind::Bool),
    ]),
);

const EXTENDS: &[Attribute] = &[attr("file", Kind::Path), required("service", Kind::Text)];

const HEALTHCHECK: &[Attribute] = &[
    attr("disable", Kind::Bool),
    print_if_set("interval", Kind::Duration),
    print_if_set("retries", Kind::Integer),
    print_if_set("start_interval", Kind::Duration),
    print_if_set("start_period", Kind::Duration),
    attr("test", Kind::Short(short_syntax::health_test, &Kind::Command)),
    print_if_set("timeout", Kind::Duration),
    attr("x-shoal-http", Kind::Text),
];

const LOGGING: &[Attribute] = &[attr("driver", Kind::Text), attr("options", OPTIONS)];

const MODEL: &[Attribute] = &[attr("endpoint_var", Kind::Text), attr("model_var", Kind::Text)];

const ATTACHMENT: &[Attribute] = &[
    attr("aliases", NON_EMPTY_SET),
    attr("driver_opts", OPTIONS),
    attr("gw_priority", Kind::Integer),
    attr("interface_name", Kind::Text),
    attr("ipv4_address", Kind::Text),
    attr("ipv6_address", Kind::Text),
    attr("link_local_ips", SET),
    attr("mac_address", Kind::Text),
    attr("priority", Kind::Integer),
];

const PORT: &[Attribute] = &[
    attr("app_protocol", Kind::Text),
    attr("host_ip", Kind::Text),
    attr("mode", Kind::Text),
    attr("name", Kind::Text),
    attr("protocol", Kind::Text),
    attr("published", Kind::Text),
    required_with_hint("target", Kind::Integer, "the container's port, from 1 to 65535"),
    attr("x-shoal-proxy-protocol", Kind::Bool),
];

const PROVIDER: &[Attribute] = &[
    attr("options", Kind::Map(&Kind::List(&Kind::Value, MergeKey::Whole))),
    required("type", Kind::Text),
];

const VOLUME: &[Attribute] = &[
    print_if_set("bind", Kind::Record(BIND)),
    attr("consistency", Kind::Text),
    print_if_set("image", Kind::Record(&[attr("subpath", Kind::Text)])),
    attr("read_only", Kind::Bool),
    attr("source", Kind::Text),
    required_with_hint("target", Kind::Text, "its path in the container"),
    print_if_set("tmpfs", Kind::Record(&[attr("mode", Kind::Any), attr("size", Kind::Bytes)])),
    required("type", Kind::Choice(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"])),
    print_if_set(
        "volume",
        Kind::Record(&[
            attr("labels", LABELS),
            attr("nocopy", Kind::Bool),
            attr("subpath", Kind::Text),
        ]),
    ),
    print_if_set("x-shoal-backup", super::top_level::BACKUP),
    attr("x-shoal-disposable", Kind::Bool),
    attr("x-shoal-live", Kind::Bool),
    attr("x-shoal-replicas", Kind::Choice(&["shared", "separate"])),
    attr("x-shoal-shared", Kind::Bool),
];

const BIND: &[Attribute] = &[
    print_if_false("create_host_path", Kind::Bool),
    attr("propagation", Kind::Text),
    attr("recursive", Kind::Choice(&["enabled", "disabled", "writable", "readonly"])),
    attr("selinux", Kind::Choice(&["z", "Z"])),
];
