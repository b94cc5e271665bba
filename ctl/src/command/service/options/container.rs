//! Service flags that configure the tasks' containers.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use shoal_proto::api::time::proto_duration;
use shoal_proto::spec::ulimit;
use shoal_proto::units::duration;
use shoal_proto::v1::{ContainerSpec, Mount, MountType, PayloadReference, Ulimit};

use super::shellwords::ShellWords;
use super::{secrets_configs, upsert};
use crate::cli::bool_flag::parse_bool;
use crate::cli::volume_replicas::ReplicasChoice;
use crate::command::container::health::Health;
use crate::command::container::host_config::HostConfigArgs;
use crate::command::container::mount;
use crate::command::container::options::{self, environment, pairs};

/// Container flags of a service.
#[derive(Debug, Args)]
pub(super) struct Container {
    /// Set an environment variable (NAME=VALUE, or NAME to pass the local value)
    #[arg(short, long, alias = "env-add", value_name = "VARIABLE")]
    env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Set a container label (NAME=VALUE)
    #[arg(long, alias = "container-label-add", value_name = "LABEL")]
    container_label: Vec<String>,
    /// Attach a filesystem mount (type=volume|bind|tmpfs|image,source=…,target=…,readonly,…)
    ///
    /// A named volume or writable bind mount keeps tasks on the node that has the data, unless it is
    /// marked shared-storage (the same on all nodes) or disposable (may start empty).
    /// volume-replicas=shared|separate chooses one volume for all replicas or one for each.
    #[arg(long, alias = "mount-add", value_parser = parse_mount)]
    mount: Vec<Mount>,
    /// Expose a secret: NAME (mounted in /run/secrets),
    /// source=NAME,target=PATH,uid=…,gid=…,mode=0400 or source=NAME,env=VARIABLE
    #[arg(long, alias = "secret-add", value_parser = secrets_configs::secret)]
    secret: Vec<PayloadReference>,
    /// Expose a config: NAME (mounted in /), source=NAME,target=PATH,uid=…,gid=…,mode=0444 or
    /// source=NAME,env=VARIABLE
    #[arg(long, alias = "config-add", value_parser = secrets_configs::config)]
    config: Vec<PayloadReference>,
    /// Username or UID (format: USER[:GROUP])
    #[arg(short, long)]
    user: Option<String>,
    /// Add a supplementary group
    #[arg(long, alias = "group-add")]
    group: Vec<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Container hostname [default: the short container ID]
    #[arg(long)]
    hostname: Option<String>,
    /// Add an /etc/hosts entry; the address "host-gateway" resolves to the node
    #[arg(long = "host", alias = "host-add", value_name = "NAME:ADDRESS", value_parser = host)]
    hosts: Vec<String>,
    /// Override the image's ENTRYPOINT, using shell-style quoting; an empty value clears it
    #[arg(long, value_name = "COMMAND", value_parser = ShellWords::parse)]
    entrypoint: Option<ShellWords>,
    /// Time between the stop signal and SIGKILL [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    stop_grace_period: Option<Duration>,
    /// Signal to stop the container [default: the image's stop signal, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    #[command(flatten)]
    health: Health,
    /// Run an init inside each container to forward signals and reap processes
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    init: Option<bool>,
    /// Mount the container's root filesystem as read-only
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    read_only: Option<bool>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "true|false")]
    tty: Option<bool>,
    /// Add a Linux capability, or ALL
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Set a namespaced kernel parameter (NAME=VALUE)
    #[arg(long, alias = "sysctl-add", value_name = "PARAMETER")]
    sysctl: Vec<String>,
    /// Set a ulimit (NAME=SOFT[:HARD])
    #[arg(long, alias = "ulimit-add", value_name = "LIMIT", value_parser = ulimit::parse)]
    ulimit: Vec<Ulimit>,
    #[command(flatten)]
    access: HostConfigArgs,
}

/// Parses a service's `--mount`. Unlike for standalone containers, bind sources must be absolute,
/// volume names may be templated, and options can describe how the data affects placement.
fn parse_mount(text: &str) -> Result<Mount, String> {
    let mut disposable = false;
    let mut shared_storage = false;
    let mut replicas = None;
    let mut rest = Vec::new();
    for part in mount::fields(text) {
        let (key, value) = part.split_once('=').unwrap_or((&part, "true"));
        let flag = || parse_bool(value).map_err(|error| format!("{key}: {error}"));
        match key {
            "disposable" => disposable = flag()?,
            "shared-storage" => shared_storage = flag()?,
            "volume-replicas" => {
                let choice = <ReplicasChoice as clap::ValueEnum>::from_str(value, false);
                replicas = Some(choice.map_err(|_| format!("{key} must be shared or separate"))?);
            }
            _ => rest.push(part),
        }
    }

    let source = rest.iter().find_map(|part| match part.split_once('=') {
        Some(("source" | "src", source)) => Some(source),
        _ => None,
    });
    if rest.iter().any(|part| part == "type=bind")
        && source.is_some_and(|source| !source.starts_with('/'))
    {
        return Err("source= must be an absolute path on the nodes".to_owned());
    }

    let mut mount = Mount { disposable, shared_storage, ..mount::from_fields(&rest)? };
    mount.set_replicas(replicas.map(Into::into).unwrap_or_default());

    let holds_data =
        matches!(mount.r#type(), MountType::Volume | MountType::Bind) && !mount.source.is_empty();
    let options = "disposable, shared-storage and volume-replicas";
    let are_set = [disposable, shared_storage, replicas.is_some()];
    match are_set.into_iter().filter(|set| *set).count() {
        2.. => Err(format!("specify only one of {options}")),
        1 if disposable && mount.is_anonymous() => Ok(mount),
        1 if !holds_data => Err(format!("{options} need a named volume or a bind mount")),
        _ => Ok(mount),
    }
}

/// Parses an /etc/hosts entry into the API's `NAME=ADDRESS` form.
pub(in crate::command::service) fn host(text: &str) -> Result<String, String> {
    if text.contains("://") {
        return Err(
            "in this command, --host adds an /etc/hosts entry (NAME:ADDRESS); to select the \
             agent, use --socket, or put --host before \"service\""
                .to_owned(),
        );
    }
    options::host(text)
}

/// Returns whether two `NAME[=VALUE]` entries have the same name.
pub(in crate::command::service) fn same_variable(left: &str, right: &str) -> bool {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    name(left) == name(right)
}

/// Adds capabilities to `into` and removes them from `other`.
fn move_capabilities(given: &[String], into: &mut Vec<String>, other: &mut Vec<String>) {
    let bare = |name: &str| {
        let name = name.to_ascii_uppercase();
        name.strip_prefix("CAP_").map(str::to_owned).unwrap_or(name)
    };
    for capability in given {
        let same = |listed: &String| bare(listed) == bare(capability);
        other.retain(|listed| !same(listed));
        if !into.iter().any(same) {
            into.push(capability.clone());
        }
    }
}

fn set_if_given<T: Clone>(field: &mut T, given: &Option<T>) {
    if let Some(given) = given {
        field.clone_from(given);
    }
}

impl Container {
    pub(super) fn apply(&self, spec: &mut ContainerSpec) -> anyhow::Result<()> {
        for variable in environment(&self.env, &self.env_file)? {
            upsert(&mut spec.env, variable, |a, b| same_variable(a, b));
        }
        spec.labels.extend(pairs::<Vec<_>>(&self.container_label));
        for mount in &self.mount {
            upsert(&mut spec.mounts, mount.clone(), |a, b| a.target == b.target);
        }

        let given: Vec<&PayloadReference> = self.secret.iter().chain(&self.config).collect();
        if let Some(message) = secrets_configs::duplicate_target_error(&given) {
            bail!(message);
        }
        for reference in given {
            upsert(&mut spec.payloads, reference.clone(), secrets_configs::same_target);
        }

        set_if_given(&mut spec.user, &self.user);
        for group in &self.group {
            upsert(&mut spec.group_add, group.clone(), |a, b| a == b);
        }
        set_if_given(&mut spec.working_dir, &self.workdir);
        set_if_given(&mut spec.hostname, &self.hostname);
        for line in &self.hosts {
            upsert(&mut spec.extra_hosts, line.clone(), |a, b| a == b);
        }

        if let Some(entrypoint) = &self.entrypoint {
            spec.command.clone_from(&entrypoint.0);
            spec.set_command = true;
        }
        if let Some(period) = self.stop_grace_period {
            spec.stop_grace_period = Some(proto_duration(period));
        }
        set_if_given(&mut spec.stop_signal, &self.stop_signal);
        self.health.apply(&mut spec.healthcheck);

        set_if_given(&mut spec.init, &self.init);
        set_if_given(&mut spec.read_only, &self.read_only);
        set_if_given(&mut spec.tty, &self.tty);
        move_capabilities(&self.cap_add, &mut spec.cap_add, &mut spec.cap_drop);
        move_capabilities(&self.cap_drop, &mut spec.cap_drop, &mut spec.cap_add);
        spec.sysctls.extend(pairs::<Vec<_>>(&self.sysctl));
        for limit in &self.ulimit {
            upsert(&mut spec.ulimits, limit.clone(), |a, b| a.name == b.name);
        }
        self.access.apply(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_entry_requires_address() {
        assert_eq!(host("db:10.0.0.1").unwrap(), "db=10.0.0.1");
        assert_eq!(host("db:[::1]").unwrap(), "db=::1");
        assert_eq!(host("up:host-gateway").unwrap(), "up=host-gateway");
        for wrong in ["db", ":10.0.0.1", "db:here"] {
            assert!(host(wrong).is_err(), "{wrong}");
        }
        assert!(host("unix:///run/shoal/shoal.sock").unwrap_err().contains("--socket"));
    }

    #[test]
    fn mount_accepts_one_data_option_and_rejects_relative_bind() {
        let data = |options: &str| parse_mount(&format!("source=data,target=/data,{options}"));
        assert!(data("disposable").unwrap().disposable);
        assert!(!data("disposable=false").unwrap().disposable);
        assert!(data("shared-storage").unwrap().shared_storage);
        let separate = data("volume-replicas=separate").unwrap();
        assert_eq!(separate.replicas(), ReplicasChoice::Separate.into());
        assert!(data("volume-replicas").is_err() && data("disposable,shared-storage").is_err());
        assert!(parse_mount("type=tmpfs,target=/data,disposable").is_err());
        assert!(parse_mount("type=bind,source=./data,target=/data").is_err());
    }

    #[test]
    fn capability_is_either_added_or_dropped() {
        let mut added = vec!["CAP_NET_ADMIN".to_owned()];
        let mut dropped = vec!["SYS_TIME".to_owned()];
        let given = ["net_admin".to_owned(), "cap_sys_time".to_owned()];
        move_capabilities(&given, &mut added, &mut dropped);
        assert_eq!((added.len(), dropped.len()), (2, 0));
    }
}
