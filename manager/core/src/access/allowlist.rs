//! The fields that a deployer may set. Every other field needs the `host` grant, so a new field is
//! denied until it is listed here. The values of some listed fields are checked separately.

use prost::{Message, Name};
use prost_reflect::{DynamicMessage, Kind, ReflectMessage as _, Value};
use shoal_proto::api::descriptor;

use super::{Denied, Policy};

/// Message names, each with its allowed fields.
pub(super) const ALLOWED: &[(&str, &str)] = &[
    ("AddressPair", "address address6"),
    ("BridgeOptions", "disable_icc host_ip"),
    ("Affinity", "service topology anti preferred"),
    ("BackendTls", "unverified ca server_name"),
    ("BackupDump", "service command user"),
    (
        "BackupPolicy",
        "repository schedule time_zone keep stop dump timeout pause max_pause load disabled \
         check_schedule",
    ),
    ("BackupRepository", "location password_secret credentials_secret"),
    ("BlockIo", "weight"),
    ("BuildContext", "directory sent url image listed"),
    ("BuildOutput", "kind"),
    ("BuildSecret", "id data"),
    (
        "BuildSpec",
        "context additional_contexts dockerfile dockerfile_name ignore target args labels tags \
         platforms secrets no_cache no_cache_filter pull network extra_hosts cache_from cache_to \
         source_date_epoch shm_size_bytes ulimits limits registry_auths output check ssh for_deploy \
         stack service_tags batch",
    ),
    ("BuildSsh", "id"),
    ("Canary", "replicas duration"),
    ("ClientFile", "descriptor device inode path"),
    ("CloneOrigin", "stack volumes paths nodes offline preview"),
    (
        "ContainerLimits",
        "memory_bytes memory_swap_bytes memory_reservation_bytes nano_cpus cpu_shares cpu_quota \
         cpu_period cpuset_cpus cpuset_mems pids block_io memory_swappiness",
    ),
    (
        "ContainerSpec",
        "image command set_command args set_args env working_dir user hostname labels mounts \
         healthcheck stop_signal stop_grace_period read_only cap_add cap_drop no_new_privileges \
         init tty group_add sysctls ulimits shm_size_bytes extra_hosts payloads limits open_stdin \
         stdin_once log security network_mode pid_mode ipc_mode uts_mode cgroup_mode userns_mode \
         dns dns_search dns_options oom_score_adj domainname post_start pre_stop links name",
    ),
    ("Dependency", "service condition required restart"),
    ("Duration", "seconds nanos"),
    ("ExecHeader", "container command env working_dir user tty stdin detach size image"),
    ("ForwardAuth", "url headers sign_in timeout backend_tls"),
    ("GenericReservation", "kind count"),
    ("HealthCheck", "test interval timeout start_period start_interval retries http"),
    ("Hook", "command env user working_dir"),
    (
        "HttpRoute",
        "host path port tls certificate key http2 backend_tls \
         strip_prefix redirect redirect_status headers \
         basic_auth allow max_body response_timeout idle_timeout hold_timeout drain_timeout \
         sticky_cookie access_log compress rate_limit forward_auth",
    ),
    ("ImageUpdatePolicy", "mode interval schedule time_zone window"),
    ("InterfaceSpec", "name gateway_priority sysctls"),
    ("LogDriver", "name options"),
    (
        "Mount",
        "type source target read_only tmpfs_size_bytes tmpfs_mode create_host_path no_copy \
         disposable subpath volume external tmpfs_options inherited shared_storage replicas node_id",
    ),
    ("NetworkAttachmentSpec", "network_id aliases address address6 interface"),
    (
        "NetworkSpec",
        "name labels subnet gateway mtu ip_range aux_addresses internal attachable enable_ipv6 \
         subnet6 pairs encrypted docker_options gateway6 ip_range6 aux_addresses6 bridge",
    ),
    ("PayloadReference", "kind payload_id name target uid gid mode env writable merge image"),
    ("Placement", "constraints spread max_replicas_per_node strategy affinities platforms"),
    ("Platform", "architecture os variant"),
    (
        "PortSpec",
        "protocol target_port published_port mode host_ip name published_from published_to \
         proxy_protocol extra_ports single_target",
    ),
    ("PreviewOrigin", "host awaits_data copy_error"),
    ("RegistryAuth", "registry username password identity_token"),
    ("ReplicatedJobMode", "max_concurrent total_completions"),
    ("ReplicatedMode", "replicas"),
    ("Resources", "nano_cpus memory_bytes pids"),
    ("RestartPolicy", "condition delay max_attempts window require_successful_start"),
    ("RouteRateLimit", "requests period burst"),
    ("Schedule", "cron time_zone concurrency starting_deadline suspended"),
    ("ServiceMode", "replicated global replicated_job global_job"),
    (
        "ServiceSpec",
        "name labels task mode ports endpoint_mode depends_on update rollback schedule sticky routes \
         image_update job_timeout unfenced cloud_metadata",
    ),
    ("StackSpec", "name volumes source inactive project_secrets clone_origin"),
    ("StackVolume", "key name external options backup mirror_bytes"),
    (
        "TaskSpec",
        "container reservations restart placement networks force_update generic_reservations \
         fenced priority semantics on_unhealthy pull pull_after image_origin volumes_from \
         waits_for_node",
    ),
    ("TerminalSize", "columns rows"),
    ("Ulimit", "name soft hard"),
    (
        "UpdateConfig",
        "parallelism delay failure_action monitor max_failure_ratio order progress_deadline canary",
    ),
    ("VolumeOptions", "options labels labels_only"),
    ("VolumesFrom", "service read_only"),
];

impl Policy<'_> {
    /// Checks that `message` sets only allowed fields, at any depth.
    pub(super) fn check_fields<M: Message + Name>(&self, message: &M) -> Result<(), Denied> {
        let decoded = DynamicMessage::decode(descriptor::of::<M>(), &*message.encode_to_vec());
        let Ok(message) = decoded else { return self.require_host(M::NAME) };
        match unlisted(&Value::Message(message)) {
            Some(Unlisted::Field(field)) => self.require_host(&format!("the setting {field}")),
            Some(Unlisted::Value(field)) => Err(Denied::UnknownValue { field }),
            None => Ok(()),
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Unlisted {
    /// A field that is set but not allowed.
    Field(String),
    /// A field with an undefined enum value. Nodes would read it as the default, while comparisons
    /// with other objects, such as that of two ports' protocols, would see a difference.
    Value(String),
}

/// Returns the first field in `value` that a deployer may not set as it is.
fn unlisted(value: &Value) -> Option<Unlisted> {
    match value {
        Value::List(items) => items.iter().find_map(unlisted),
        Value::Map(entries) => entries.values().filter_map(unlisted).min(),
        Value::Message(message) => {
            let descriptor = message.descriptor();
            let allowed = ALLOWED.iter().find(|(name, _)| *name == descriptor.name());
            let allowed = allowed.map_or("", |(_, fields)| fields);
            message.fields().find_map(|(field, value)| {
                if !allowed.split(' ').any(|name| name == field.name()) {
                    return Some(Unlisted::Field(field.name().to_owned()));
                }
                let Kind::Enum(known) = field.kind() else { return unlisted(value) };
                let values = value.as_list().unwrap_or(std::slice::from_ref(value));
                let mut numbers = values.iter().filter_map(Value::as_enum_number);
                let is_unknown = numbers.any(|number| known.get_value(number).is_none());
                is_unknown.then(|| Unlisted::Value(field.full_name().to_owned()))
            })
        }
        _ => None,
    }
}
