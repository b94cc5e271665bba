//! Maps Docker's `swarm.ContainerSpec`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::Value as Json;
use shoal_proto::ProtoDuration;
use shoal_proto::spec::selinux::LabelOptions;
use shoal_proto::v1::{self, ContainerSpec, PayloadKind, VolumeReplicas};

use crate::mapping::field::{Field, Settings, field, value};
use crate::mapping::mount::{self, Mount};
use crate::mapping::{
    duration, healthcheck, list, nanoseconds, optional, read_oom_score, read_ulimits, unless_empty,
};
use crate::request::{RequestError, Result, choice};
use crate::{Value, object};

const DEFAULT_FILE_MODE: u32 = 0o444;

/// An update changes only the settings that `merge.rs` also lists.
const FIELDS: &[Field] = &[
    field!("Image", spec.image),
    field!("Labels", spec.labels),
    field!("Command", spec.command, list),
    field!("Args", spec.args, list),
    field!("Hostname", spec.hostname, optional),
    field!("Env", spec.env, list),
    field!("Dir", spec.working_dir, optional),
    field!("User", spec.user, optional),
    field!("Groups", spec.group_add, list),
    Field::new("Privileges", |from| show_privileges(&from.spec), read_privileges),
    field!("StopSignal", spec.stop_signal, optional),
    field!("TTY", spec.tty),
    field!("OpenStdin", spec.open_stdin, optional),
    field!("ReadOnly", spec.read_only),
    field!("Mounts", spec.mounts, show_mounts, read_mounts),
    field!("StopGracePeriod", spec.stop_grace_period, show_grace_period, read_grace_period),
    field!("Healthcheck", spec.healthcheck, healthcheck::show, healthcheck::read),
    field!("Hosts", spec.extra_hosts, show_hosts, read_hosts),
    Field::new("DNSConfig", show_dns, read_dns),
    Field::new(
        "Secrets",
        |from| show_references(&from.spec, PayloadKind::Secret, ["SecretID", "SecretName"]),
        |to, json| read_references(&mut to.spec, PayloadKind::Secret, json),
    ),
    Field::new(
        "Configs",
        |from| show_references(&from.spec, PayloadKind::Config, ["ConfigID", "ConfigName"]),
        |to, json| read_references(&mut to.spec, PayloadKind::Config, json),
    ),
    field!("Init", spec.init),
    field!("Sysctls", spec.sysctls),
    field!("CapabilityAdd", spec.cap_add, list),
    field!("CapabilityDrop", spec.cap_drop, list),
    field!("Ulimits", spec.ulimits, show_ulimits, read_ulimits),
    field!("OomScoreAdj", spec.oom_score_adj, |score| optional(score.unwrap_or(0)), read_oom_score),
    Field::input("Isolation", |_, json| match value::<String>(json)?.as_str() {
        "" | "default" => Ok(()),
        _ => Err(RequestError::unsupported("Isolation", "it is for Windows; use the default")),
    }),
];

pub(super) fn show(spec: &ContainerSpec) -> Value {
    Settings { spec: spec.clone(), ..Settings::default() }.show(&[FIELDS], &Json::Null)
}

pub(super) fn read(json: &Json) -> Result<ContainerSpec> {
    let mut settings = Settings::default();
    settings.read(&[FIELDS], "ContainerSpec", json)?;
    let mut spec = settings.spec;
    spec.set_command = !spec.command.is_empty();
    spec.set_args = !spec.args.is_empty();
    // An entrypoint of one empty string resets that of the image.
    if spec.command == [""] {
        spec.command.clear();
    }
    Ok(spec)
}

fn show_mounts(mounts: Vec<v1::Mount>) -> Value {
    Value::List(mounts.iter().map(mount::show).collect())
}

fn read_mounts(mounts: Vec<Mount>) -> Result<Vec<v1::Mount>> {
    mounts.into_iter().map(|mount| with_data_policy(mount.into_proto()?)).collect()
}

/// Applies the compose extensions for volumes. They are labels here, because Docker's CLI does not
/// send extensions.
fn with_data_policy(mut mount: v1::Mount) -> Result<v1::Mount> {
    let Some(volume) = &mount.volume else { return Ok(mount) };
    let flag = [("false", false), ("true", true)];
    let replicas = [("shared", VolumeReplicas::Shared), ("separate", VolumeReplicas::Separate)];
    for (name, value) in volume.labels.iter().filter(|(_, value)| !value.is_empty()) {
        match name.as_str() {
            "x-shoal-replicas" => mount.replicas = choice(name, value, &replicas)?.into(),
            "x-shoal-disposable" => mount.disposable = choice(name, value, &flag)?,
            "x-shoal-shared" => mount.shared_storage = choice(name, value, &flag)?,
            "x-shoal-mirror" => {
                let advice = "set it on the volume itself, and deploy with \"ctl stack deploy\"";
                return Err(RequestError::unsupported("the label x-shoal-mirror", advice));
            }
            _ => {}
        }
    }
    Ok(mount)
}

fn show_grace_period(grace: Option<ProtoDuration>) -> Value {
    grace.map_or(Value::OMITTED, |grace| nanoseconds(Some(&grace)).into())
}

fn read_grace_period(nanoseconds: Option<u64>) -> Result<Option<ProtoDuration>> {
    Ok(nanoseconds.map(|set| duration(set).unwrap_or_default()))
}

fn show_ulimits(limits: Vec<v1::Ulimit>) -> Value {
    list(
        limits
            .iter()
            .map(|limit| object! { "Name": &limit.name, "Soft": limit.soft, "Hard": limit.hard }),
    )
}

fn show_hosts(hosts: Vec<String>) -> Value {
    let hosts = hosts.iter().filter_map(|entry| entry.split_once('='));
    list(hosts.map(|(name, address)| format!("{address} {name}")))
}

/// Converts lines in the format of hosts(5).
fn read_hosts(lines: Vec<String>) -> Result<Vec<String>> {
    /// The longest IPv6 address. The limit matters because each name gets a copy.
    const MAX_ADDRESS_LEN: usize = 45;
    const MAX_NAMES: usize = 10_000;

    let mut hosts = Vec::new();
    for line in lines {
        let parts = line.trim().split_once(char::is_whitespace);
        let Some((address, names)) = parts.filter(|(address, _)| address.len() <= MAX_ADDRESS_LEN)
        else {
            let message = format!("invalid Hosts entry {line:?}: expected ADDRESS NAME");
            return Err(RequestError::invalid(message));
        };
        if hosts.len() + names.split_whitespace().count() > MAX_NAMES {
            return Err(RequestError::invalid(format!("Hosts is limited to {MAX_NAMES} names")));
        }
        hosts.extend(names.split_whitespace().map(|name| format!("{name}={address}")));
    }
    Ok(hosts)
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DnsConfig {
    nameservers: Vec<String>,
    search: Vec<String>,
    options: Vec<String>,
}

fn show_dns(from: &Settings) -> Value {
    unless_empty(object! {
        "Nameservers": list(&from.spec.dns),
        "Search": list(&from.spec.dns_search),
        "Options": list(&from.spec.dns_options),
    })
}

fn read_dns(Settings { spec, .. }: &mut Settings, json: &Json) -> Result<()> {
    let DnsConfig { nameservers, search, options } = value(json)?;
    (spec.dns, spec.dns_search, spec.dns_options) = (nameservers, search, options);
    Ok(())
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
    user: String,
    role: String,
    r#type: String,
    level: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Confinement {
    mode: String,
    profile: String,
}

fn show_privileges(spec: &ContainerSpec) -> Value {
    let option =
        |prefix| spec.security.iter().find_map(|option| option.strip_prefix::<&str>(prefix));
    let labels = LabelOptions::parse(&spec.security).unwrap_or_default();
    let part = |part: Option<&str>| Value::from(part.unwrap_or_default()).or_omitted();

    unless_empty(object! {
        "SELinuxContext": unless_empty(object! {
            "Disable": labels.disable,
            "User": part(labels.user),
            "Role": part(labels.role),
            "Type": part(labels.process_type),
            "Level": part(labels.level),
        }),
        "Seccomp": match option("seccomp=") {
            None => Value::OMITTED,
            Some("unconfined") => object! { "Mode": "unconfined" },
            Some(profile) => object! { "Mode": "custom", "Profile": Value::Bytes(profile.into()) },
        },
        "AppArmor": match option("apparmor=") {
            Some("unconfined") => object! { "Mode": "disabled" },
            _ => Value::OMITTED,
        },
        "NoNewPrivileges": spec.no_new_privileges,
    })
}

fn read_privileges(to: &mut Settings, json: &Json) -> Result<()> {
    let privileges: Privileges = value(json)?;
    to.spec.no_new_privileges = privileges.no_new_privileges;
    to.spec.security = security(&privileges)?;
    Ok(())
}

/// Converts the seccomp, AppArmor and SELinux settings to `--security-opt` strings.
fn security(privileges: &Privileges) -> Result<Vec<String>> {
    let Privileges { seccomp, app_armor, selinux_context, .. } = privileges;
    let profile =
        BASE64_STANDARD.decode(&seccomp.profile).ok().and_then(|raw| String::from_utf8(raw).ok());
    let profile = profile
        .ok_or_else(|| RequestError::invalid("invalid Seccomp.Profile: expected JSON in base64"))?;

    let seccomp_modes =
        [("default", None), ("unconfined", Some("unconfined")), ("custom", Some(&*profile))];
    let app_armor_modes = [("default", None), ("disabled", Some("unconfined"))];
    let options = [
        ("seccomp", choice("Seccomp.Mode", &seccomp.mode, &seccomp_modes)?),
        ("apparmor", choice("AppArmor.Mode", &app_armor.mode, &app_armor_modes)?),
        ("label", selinux_context.disable.then_some("disable")),
    ];
    let options =
        options.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));

    let SeLinux { user, role, r#type, level, .. } = selinux_context;
    let labels = [("user", user), ("role", role), ("type", r#type), ("level", level)];
    let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
    Ok(options.chain(labels.map(|(part, value)| format!("label={part}:{value}"))).collect())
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

fn show_references(
    spec: &ContainerSpec,
    kind: PayloadKind,
    [id_key, name_key]: [&'static str; 2],
) -> Value {
    list(spec.payloads.iter().filter(|used| used.kind() == kind).map(|used| {
        let file = object! {
            "Name": &used.target,
            "UID": used.uid.unwrap_or_default().to_string(),
            "GID": used.gid.unwrap_or_default().to_string(),
            "Mode": if used.mode == 0 { DEFAULT_FILE_MODE } else { used.mode },
        };
        Value::Struct(vec![
            ("File", file),
            (id_key, (&used.payload_id).into()),
            (name_key, (&used.name).into()),
        ])
    }))
}

fn read_references(spec: &mut ContainerSpec, kind: PayloadKind, json: &Json) -> Result<()> {
    for used in value::<Vec<Reference>>(json)? {
        spec.payloads.push(reference(kind, used)?);
    }
    Ok(())
}

fn reference(kind: PayloadKind, used: Reference) -> Result<v1::PayloadReference> {
    let (payload_id, name) = match kind {
        PayloadKind::Secret => (used.secret_id, used.secret_name),
        _ => (used.config_id, used.config_name),
    };
    let invalid = |rule: &str| RequestError::invalid(format!("invalid {kind} {name}: {rule}"));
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
