//! Converts Docker's `swarm.ContainerSpec`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use shoal_proto::v1::{self, PayloadKind};

use super::duration;
use super::mount::{self, Mount};
use crate::error::{ApiError, Result};
use crate::swarm::{Labels, choice};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ContainerSpec {
    image: String,
    labels: Labels,
    command: Vec<String>,
    args: Vec<String>,
    hostname: String,
    env: Vec<String>,
    dir: String,
    user: String,
    groups: Vec<String>,
    privileges: Privileges,
    init: bool,
    stop_signal: String,
    tty: bool,
    open_stdin: bool,
    read_only: bool,
    mounts: Vec<Mount>,
    stop_grace_period: Option<u64>,
    healthcheck: Option<HealthCheck>,
    hosts: Vec<String>,
    dns_config: DnsConfig,
    secrets: Vec<Reference>,
    configs: Vec<Reference>,
    isolation: String,
    sysctls: Labels,
    capability_add: Vec<String>,
    capability_drop: Vec<String>,
    ulimits: Vec<Ulimit>,
    oom_score_adj: i32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Privileges {
    selinux_context: SeLinux,
    seccomp: Confinement,
    app_armor: Confinement,
    no_new_privileges: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SeLinux {
    disable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Confinement {
    mode: String,
    profile: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HealthCheck {
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DnsConfig {
    nameservers: Vec<String>,
    search: Vec<String>,
    options: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Reference {
    file: Option<File>,
    secret_id: String,
    secret_name: String,
    config_id: String,
    config_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct File {
    name: String,
    uid: String,
    gid: String,
    mode: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ulimit {
    name: String,
    soft: i64,
    hard: i64,
}

pub(super) fn convert(spec: ContainerSpec) -> Result<v1::ContainerSpec> {
    if !matches!(&*spec.isolation, "" | "default") {
        return Err(ApiError::unsupported("Isolation", "it is for Windows; use the default"));
    }
    let secrets = spec.secrets.into_iter().map(|one| reference(PayloadKind::Secret, one));
    let configs = spec.configs.into_iter().map(|one| reference(PayloadKind::Config, one));
    let ulimit = |Ulimit { name, soft, hard }| v1::Ulimit { name, soft, hard };
    Ok(v1::ContainerSpec {
        image: spec.image,
        labels: spec.labels,
        set_command: !spec.command.is_empty(),
        // An entrypoint of one empty string resets that of the image.
        command: if spec.command == [""] { Vec::new() } else { spec.command },
        set_args: !spec.args.is_empty(),
        args: spec.args,
        hostname: spec.hostname,
        env: spec.env,
        working_dir: spec.dir,
        user: spec.user,
        group_add: spec.groups,
        no_new_privileges: spec.privileges.no_new_privileges,
        security: security(&spec.privileges)?,
        init: spec.init,
        stop_signal: spec.stop_signal,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        mounts: spec.mounts.into_iter().map(mount::convert).collect::<Result<_>>()?,
        stop_grace_period: spec.stop_grace_period.map(|set| duration(set).unwrap_or_default()),
        healthcheck: spec.healthcheck.map(health_check),
        extra_hosts: extra_hosts(&spec.hosts)?,
        dns: spec.dns_config.nameservers,
        dns_search: spec.dns_config.search,
        dns_options: spec.dns_config.options,
        payloads: secrets.chain(configs).collect::<Result<_>>()?,
        sysctls: spec.sysctls,
        cap_add: spec.capability_add,
        cap_drop: spec.capability_drop,
        ulimits: spec.ulimits.into_iter().map(ulimit).collect(),
        oom_score_adj: Some(spec.oom_score_adj).filter(|score| *score != 0),
        ..Default::default()
    })
}

fn health_check(check: HealthCheck) -> v1::HealthCheck {
    v1::HealthCheck {
        test: check.test,
        interval: duration(check.interval),
        timeout: duration(check.timeout),
        start_period: duration(check.start_period),
        start_interval: duration(check.start_interval),
        retries: check.retries,
    }
}

/// Converts lines in the format of hosts(5).
fn extra_hosts(lines: &[String]) -> Result<Vec<String>> {
    /// The longest IPv6 address. The limit matters because each name gets a copy.
    const MAX_ADDRESS_LEN: usize = 45;
    const MAX_NAMES: usize = 10_000;
    let mut hosts = Vec::new();
    for line in lines {
        let parts = line.trim().split_once(char::is_whitespace);
        let Some((address, names)) = parts.filter(|(address, _)| address.len() <= MAX_ADDRESS_LEN)
        else {
            let message = format!("invalid Hosts entry {line:?}: expected ADDRESS NAME");
            return Err(ApiError::bad_request(message));
        };
        if hosts.len() + names.split_whitespace().count() > MAX_NAMES {
            return Err(ApiError::bad_request(format!("Hosts is limited to {MAX_NAMES} names")));
        }
        hosts.extend(names.split_whitespace().map(|name| format!("{name}={address}")));
    }
    Ok(hosts)
}

fn security(privileges: &Privileges) -> Result<Vec<String>> {
    let Privileges { seccomp, app_armor, selinux_context, .. } = privileges;
    let profile =
        BASE64_STANDARD.decode(&seccomp.profile).ok().and_then(|raw| String::from_utf8(raw).ok());
    let profile = profile
        .ok_or_else(|| ApiError::bad_request("invalid Seccomp.Profile: expected JSON in base64"))?;
    let seccomp_modes =
        [("default", None), ("unconfined", Some("unconfined")), ("custom", Some(&*profile))];
    let app_armor_modes = [("default", None), ("disabled", Some("unconfined"))];
    let options = [
        ("seccomp", choice("Seccomp.Mode", &seccomp.mode, &seccomp_modes)?),
        ("apparmor", choice("AppArmor.Mode", &app_armor.mode, &app_armor_modes)?),
        ("label", selinux_context.disable.then_some("disable")),
    ];
    Ok(options.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?))).collect())
}

fn reference(kind: PayloadKind, used: Reference) -> Result<v1::PayloadReference> {
    let (payload_id, name) = match kind {
        PayloadKind::Secret => (used.secret_id, used.secret_name),
        _ => (used.config_id, used.config_name),
    };
    let invalid = |rule: &str| ApiError::bad_request(format!("invalid {kind} {name}: {rule}"));
    let file = used.file.ok_or_else(|| invalid("File is required"))?;
    // The native API takes 0 for the default, with which every user can read the file.
    if file.mode == Some(0) {
        return Err(invalid("Mode must not be 0"));
    }
    let owner = |id: &str| match id {
        "" => Ok(0),
        id => id.parse::<u32>().map_err(|_| invalid("UID and GID must be numbers")),
    };
    Ok(v1::PayloadReference {
        kind: kind.into(),
        uid: Some(owner(&file.uid)?),
        gid: Some(owner(&file.gid)?),
        mode: file.mode.unwrap_or_default(),
        target: file.name,
        payload_id,
        name,
        ..Default::default()
    })
}
