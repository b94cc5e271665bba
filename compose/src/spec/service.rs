//! Schema of a service's attributes.

use super::build::BUILD;
use super::deploy::{DEPLOY, DEVICE_REQUESTS};
use super::{
    Attribute, GIVEN_SET, Kind, LABELS, OPTIONS, SET, Same, TEXTS, VARIABLES, a, always, denied,
    needed, there, wanted,
};
use crate::name::container_name;
use crate::service::check_policy;
use crate::short_syntax;

pub(super) const SERVICE: &[Attribute] = &[
    a("annotations", LABELS),
    there("attach", Kind::Bool),
    there("blkio_config", Kind::Record(BLKIO)),
    there("build", Kind::Named("context", &Kind::Record(BUILD))),
    a("cap_add", SET),
    a("cap_drop", SET),
    a("cgroup", Kind::Choice(&["host", "private"])),
    a("cgroup_parent", Kind::Text),
    // Swarm's name for `cgroup`.
    a("cgroupns_mode", Kind::Text),
    always("command", Kind::Words),
    a("configs", Kind::List(&PAYLOAD, Same::By(short_syntax::config_target))),
    a("container_name", Kind::Checked(container_name)),
    a("cpu_count", Kind::Whole),
    a("cpu_percent", Kind::Fraction),
    a("cpu_period", Kind::Whole),
    a("cpu_quota", Kind::Whole),
    a("cpu_rt_period", Kind::Whole),
    a("cpu_rt_runtime", Kind::Whole),
    a("cpu_shares", Kind::Whole),
    a("cpus", Kind::Fraction),
    a("cpuset", Kind::Text),
    there("credential_spec", Kind::Record(CREDENTIALS)),
    a("depends_on", Kind::Short(short_syntax::dependencies, &Kind::Map(&Kind::Record(DEPENDENCY)))),
    there("deploy", Kind::Record(DEPLOY)),
    there("develop", Kind::Record(DEVELOP)),
    a("device_cgroup_rules", TEXTS),
    a(
        "devices",
        Kind::List(&Kind::Short(short_syntax::device, &Kind::Record(DEVICE)), Same::Of("target")),
    ),
    a("dns", GIVEN_SET),
    a("dns_opt", GIVEN_SET),
    a("dns_search", GIVEN_SET),
    a("domainname", Kind::Text),
    always("entrypoint", Kind::Words),
    a("env_file", Kind::Short(short_syntax::alone, &Kind::List(&ENV_FILE, Same::Of("path")))),
    a("environment", VARIABLES),
    a("expose", SET),
    a("extends", Kind::Named("service", &Kind::Record(EXTENDS))),
    a("external_links", TEXTS),
    a("extra_hosts", HOSTS),
    a("gpus", Kind::Short(short_syntax::gpus, &DEVICE_REQUESTS)),
    a("group_add", TEXTS),
    there("healthcheck", Kind::Record(HEALTHCHECK)),
    a("hostname", Kind::Text),
    a("image", Kind::Text),
    there("init", Kind::Bool),
    a("ipc", Kind::Text),
    a("isolation", Kind::Text),
    a("label_file", Kind::List(&Kind::Path, Same::Whole)),
    a("labels", LABELS),
    a("links", SET),
    there("logging", Kind::RecordOf("driver", LOGGING)),
    a("mac_address", Kind::Text),
    a("mem_limit", Kind::Bytes),
    a("mem_reservation", Kind::Bytes),
    there("mem_swappiness", Kind::Bytes),
    a("memswap_limit", Kind::Bytes),
    a("models", Kind::Short(short_syntax::names, &Kind::Map(&Kind::Record(MODEL)))),
    a("network_mode", Kind::Text),
    a("networks", Kind::Short(short_syntax::names, &Kind::Map(&Kind::Record(ATTACHMENT)))),
    a("oom_kill_disable", Kind::Bool),
    a("oom_score_adj", Kind::Whole),
    a("pid", Kind::Text),
    a("pids_limit", Kind::Whole),
    a("platform", Kind::Text),
    a(
        "ports",
        Kind::Short(
            short_syntax::ports,
            &Kind::List(&Kind::Record(PORT), Same::By(short_syntax::port_key)),
        ),
    ),
    a("post_start", Kind::List(&Kind::Record(HOOK), Same::Whole)),
    a("pre_start", Kind::List(&Kind::Record(HOOK), Same::Whole)),
    a("pre_stop", Kind::List(&Kind::Record(HOOK), Same::Whole)),
    a("privileged", Kind::Bool),
    a("profiles", SET),
    there("provider", Kind::Record(PROVIDER)),
    a("pull_policy", Kind::Checked(check_policy)),
    a("pull_refresh_after", Kind::Text),
    a("read_only", Kind::Bool),
    a("restart", Kind::Text),
    a("runtime", Kind::Text),
    there("scale", Kind::Count),
    a("secrets", Kind::List(&PAYLOAD, Same::By(short_syntax::secret_target))),
    a("security_opt", TEXTS),
    a("shm_size", Kind::Bytes),
    a("stdin_open", Kind::Bool),
    there("stop_grace_period", Kind::Duration),
    a("stop_signal", Kind::Text),
    a("storage_opt", OPTIONS),
    a("sysctls", LABELS),
    a("tmpfs", SET),
    a("tty", Kind::Bool),
    a("ulimits", ULIMITS),
    a("use_api_socket", Kind::Bool),
    a("user", Kind::Text),
    a("userns_mode", Kind::Text),
    a("uts", Kind::Text),
    a(
        "volumes",
        Kind::List(&Kind::Short(short_syntax::volume, &Kind::Record(VOLUME)), Same::Of("target")),
    ),
    a("volumes_from", TEXTS),
    a("working_dir", Kind::Text),
    a("x-shoal-fencing", Kind::Bool),
    there("x-shoal-schedule", Kind::Named("cron", &Kind::Record(SCHEDULE))),
    a("x-shoal-sticky", Kind::Bool),
];

const SCHEDULE: &[Attribute] = &[
    a("concurrency", Kind::Choice(&["forbid", "allow", "replace"])),
    wanted("cron", Kind::Text, "five fields, as in \"*/5 * * * *\""),
    a("starting_deadline", Kind::Duration),
    a("suspended", Kind::Bool),
    a("time_zone", Kind::Text),
];

/// A list of `NAME=ADDRESS` strings. A name may have several addresses.
pub(super) const HOSTS: Kind =
    Kind::Short(short_syntax::hosts, &Kind::List(&Kind::Text, Same::Text));

pub(super) const ULIMITS: Kind = Kind::Map(&Kind::Either(&Kind::Whole, &Kind::Record(ULIMIT)));

const BOTH: &str = "both soft and hard, or one number for both";

const ULIMIT: &[Attribute] =
    &[wanted("hard", Kind::Whole, BOTH), wanted("soft", Kind::Whole, BOTH)];

/// A service's reference to a secret or config.
pub(super) const PAYLOAD: Kind = Kind::Named(
    "source",
    &Kind::Record(&[
        a("gid", Kind::Text),
        there("mode", Kind::Mode),
        needed("source", Kind::Text),
        a("target", Kind::Text),
        a("uid", Kind::Text),
        a("x-shoal-env", Kind::Text),
    ]),
);

const BLKIO: &[Attribute] = &[
    a("device_read_bps", Kind::List(&Kind::Record(RATE), Same::Whole)),
    a("device_read_iops", Kind::List(&Kind::Record(RATE), Same::Whole)),
    a("device_write_bps", Kind::List(&Kind::Record(RATE), Same::Whole)),
    a("device_write_iops", Kind::List(&Kind::Record(RATE), Same::Whole)),
    a("weight", Kind::Whole),
    a("weight_device", Kind::List(&Kind::Record(WEIGHT), Same::Whole)),
];

const RATE: &[Attribute] = &[a("path", Kind::Text), a("rate", Kind::Bytes)];

const WEIGHT: &[Attribute] = &[a("path", Kind::Text), a("weight", Kind::Whole)];

const CREDENTIALS: &[Attribute] =
    &[a("config", Kind::Text), a("file", Kind::Text), a("registry", Kind::Text)];

const DEPENDENCY: &[Attribute] = &[
    a(
        "condition",
        Kind::Choice(&["service_started", "service_healthy", "service_completed_successfully"]),
    ),
    there("required", Kind::Bool),
    a("restart", Kind::Bool),
];

const DEVELOP: &[Attribute] = &[a("watch", Kind::List(&Kind::Record(WATCH), Same::Whole))];

const WATCH: &[Attribute] = &[
    needed("action", Kind::Choice(&["rebuild", "sync", "restart", "sync+restart", "sync+exec"])),
    always("exec", Kind::Record(HOOK)),
    a("ignore", TEXTS),
    a("include", TEXTS),
    a("initial_sync", Kind::Bool),
    needed("path", Kind::Path),
    a("target", Kind::Text),
];

const HOOK: &[Attribute] = &[
    always("command", Kind::Words),
    a("environment", VARIABLES),
    a("image", Kind::Text),
    a("per_replica", Kind::Bool),
    a("privileged", Kind::Bool),
    a("user", Kind::Text),
    a("working_dir", Kind::Text),
];

const DEVICE: &[Attribute] =
    &[a("permissions", Kind::Text), needed("source", Kind::Text), a("target", Kind::Text)];

const ENV_FILE: Kind = Kind::Named(
    "path",
    &Kind::Record(&[
        a("format", Kind::Text),
        needed("path", Kind::Path),
        denied("required", Kind::Bool),
    ]),
);

const EXTENDS: &[Attribute] = &[a("file", Kind::Path), needed("service", Kind::Text)];

const HEALTHCHECK: &[Attribute] = &[
    a("disable", Kind::Bool),
    there("interval", Kind::Duration),
    there("retries", Kind::Whole),
    there("start_interval", Kind::Duration),
    there("start_period", Kind::Duration),
    a("test", Kind::Short(short_syntax::health_test, &Kind::Words)),
    there("timeout", Kind::Duration),
];

const LOGGING: &[Attribute] = &[a("driver", Kind::Text), a("options", OPTIONS)];

const MODEL: &[Attribute] = &[a("endpoint_var", Kind::Text), a("model_var", Kind::Text)];

const ATTACHMENT: &[Attribute] = &[
    a("aliases", GIVEN_SET),
    a("driver_opts", OPTIONS),
    a("gw_priority", Kind::Whole),
    a("interface_name", Kind::Text),
    a("ipv4_address", Kind::Text),
    a("ipv6_address", Kind::Text),
    a("link_local_ips", SET),
    a("mac_address", Kind::Text),
    a("priority", Kind::Whole),
];

const PORT: &[Attribute] = &[
    a("app_protocol", Kind::Text),
    a("host_ip", Kind::Text),
    a("mode", Kind::Text),
    a("name", Kind::Text),
    a("protocol", Kind::Text),
    a("published", Kind::Text),
    wanted("target", Kind::Whole, "the container's port, from 1 to 65535"),
    a("x-shoal-proxy-protocol", Kind::Bool),
];

const PROVIDER: &[Attribute] =
    &[a("options", Kind::Map(&Kind::List(&Kind::Value, Same::Whole))), needed("type", Kind::Text)];

const VOLUME: &[Attribute] = &[
    there("bind", Kind::Record(BIND)),
    a("consistency", Kind::Text),
    there("image", Kind::Record(&[a("subpath", Kind::Text)])),
    a("read_only", Kind::Bool),
    a("source", Kind::Text),
    wanted("target", Kind::Text, "its path in the container"),
    there("tmpfs", Kind::Record(&[a("mode", Kind::Any), a("size", Kind::Bytes)])),
    needed("type", Kind::Choice(&["bind", "volume", "tmpfs", "cluster", "npipe", "image"])),
    there(
        "volume",
        Kind::Record(&[a("labels", LABELS), a("nocopy", Kind::Bool), a("subpath", Kind::Text)]),
    ),
];

const BIND: &[Attribute] = &[
    denied("create_host_path", Kind::Bool),
    a("propagation", Kind::Text),
    a("recursive", Kind::Choice(&["enabled", "disabled", "writable", "readonly"])),
    a("selinux", Kind::Choice(&["z", "Z"])),
];
