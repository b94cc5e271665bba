//! Maps Docker's `container.Config`.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::Value as Json;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::MountType;

use super::ports;
use crate::Value;
use crate::mapping::field::{Field, Settings, field, store, value};
use crate::mapping::{healthcheck, nanoseconds, optional};
use crate::request::{RequestError, Result};

/// A set, which Go represents as a map of empty structs.
pub(super) type Set = BTreeMap<String, IgnoredAny>;

pub(super) const FIELDS: &[Field] = &[
    field!("Hostname", spec.hostname),
    field!("Domainname", spec.domainname),
    field!("User", spec.user),
    Field::new("AttachStdin", |from| from.spec.stdin_once.into(), |_, _| Ok(())).repeated(),
    field!("AttachStdout", config.unattached_stdout, show_negated, read_negated),
    field!("AttachStderr", config.unattached_stderr, show_negated, read_negated),
    Field::new("ExposedPorts", show_exposed, |to, json| {
        store(&mut to.config.exposed, json, ports::read_exposed)
    }),
    field!("Tty", spec.tty),
    field!("OpenStdin", spec.open_stdin),
    field!("StdinOnce", spec.stdin_once),
    field!("Env", spec.env, Value::from, read_env),
    field!("Cmd", spec.args, Value::list_or_null),
    Field::new("Healthcheck", show_healthcheck, |to, json| {
        store(&mut to.spec.healthcheck, json, healthcheck::read_checked)
    }),
    field!("Image", spec.image, Value::from, read_image),
    Field::new("Volumes", show_volumes, |to, json| {
        store(&mut to.pending.anonymous_volumes, json, |set: Set| Ok(set.into_keys().collect()))
    }),
    field!("WorkingDir", spec.working_dir),
    Field::new("Entrypoint", show_entrypoint, read_entrypoint),
    field!("Labels", spec.labels),
    field!("StopSignal", spec.stop_signal, optional),
    field!("StopTimeout", spec.stop_grace_period, show_stop_timeout, read_stop_timeout),
    Field::input("MacAddress", |to, json| store(&mut to.pending.mac_address, json, Ok)).repeated(),
    Field::input("NetworkDisabled", |to, json| store(&mut to.pending.network_disabled, json, Ok))
        .repeated(),
    Field::ignored("ArgsEscaped").repeated(),
    Field::ignored("OnBuild").repeated(),
    Field::ignored("Shell").repeated(),
];

/// Fills in what the container inherits from its image, because Docker shows the merged settings.
pub(super) fn apply_defaults(Settings { spec, summary, image, .. }: &mut Settings) {
    let image = &*image;
    for (own, name) in [
        (&mut spec.user, "User"),
        (&mut spec.working_dir, "WorkingDir"),
        (&mut spec.stop_signal, "StopSignal"),
    ] {
        if own.is_empty() {
            image[name].as_str().unwrap_or_default().clone_into(own);
        }
    }
    if spec.hostname.is_empty() {
        spec.hostname = summary.id.chars().take(12).collect();
    }

    if !spec.overrides_command() {
        spec.command = strings(&image["Entrypoint"]);
        if !spec.overrides_args() {
            spec.args = strings(&image["Cmd"]);
        }
    }
    spec.env = environment(&spec.env, strings(&image["Env"]));

    let of_image = image["Labels"].as_object().into_iter().flatten();
    let of_image =
        of_image.map(|(name, value)| (name.clone(), value.as_str().unwrap_or_default().to_owned()));
    // Viewers get the labels and ports of the image only from the summary.
    let mut labels: BTreeMap<_, _> = of_image.chain(summary.labels.clone()).collect();
    labels.append(&mut spec.labels);
    spec.labels = labels;
}

/// Returns the strings in a list of an image's configuration.
pub(super) fn strings(list: &Json) -> Vec<String> {
    let values = list.as_array().into_iter().flatten();
    values.filter_map(|value| value.as_str().map(str::to_owned)).collect()
}

/// Returns the container's variables, followed by the image's variables that they do not override.
fn environment(own: &[String], image: Vec<String>) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let overridden: Vec<String> = own.iter().map(|entry| name(entry)).collect();
    // A bare name unsets the image's variable.
    let set = own.iter().filter(|entry| entry.contains('=')).cloned();
    set.chain(image.into_iter().filter(|entry| !overridden.contains(&name(entry)))).collect()
}

fn read_env(env: Vec<String>) -> Result<Vec<String>> {
    if env.iter().any(|entry| entry.is_empty() || entry.starts_with('=')) {
        return Err(RequestError::invalid("invalid environment variable: the name is empty"));
    }
    Ok(env)
}

fn read_image(image: String) -> Result<String> {
    if image.is_empty() { Err(RequestError::invalid("no image specified")) } else { Ok(image) }
}

fn show_entrypoint(from: &Settings) -> Value {
    match strings(&from.image["Entrypoint"]).is_empty() {
        true => Value::list_or_null(from.spec.command.clone()),
        // In a create request, null would restore an entrypoint that was cleared.
        false => from.spec.command.clone().into(),
    }
}

fn read_entrypoint(to: &mut Settings, json: &Json) -> Result<()> {
    let entrypoint: Option<Vec<String>> = value(json)?;
    to.pending.has_empty_entrypoint = entrypoint.as_ref().is_some_and(Vec::is_empty);
    to.spec.set_command = entrypoint.is_some();
    to.spec.command = entrypoint.filter(|words| *words != [""]).unwrap_or_default();
    Ok(())
}

fn show_negated(flag: bool) -> Value {
    Value::Bool(!flag)
}

fn read_negated(flag: bool) -> Result<bool> {
    Ok(!flag)
}

fn show_healthcheck(from: &Settings) -> Value {
    healthcheck::show_with_image(from.spec.healthcheck.as_ref(), &from.image["Healthcheck"])
}

fn show_exposed(from: &Settings) -> Value {
    let own = from.config.ports.iter().chain(&from.config.exposed).chain(&from.summary.ports);
    let own = own.flat_map(|range| range.individual_ports()).map(|port| ports::key(&port));
    show_set(&from.image["ExposedPorts"], own.collect()).or_omitted()
}

fn show_volumes(from: &Settings) -> Value {
    let mounts = from.spec.mounts.iter();
    let anonymous =
        mounts.filter(|mount| mount.r#type() == MountType::Volume && mount.source.is_empty());
    show_set(&from.image["Volumes"], anonymous.map(|mount| mount.target.clone()).collect())
}

/// Shows the union of the image's set and the container's.
fn show_set(of_image: &Json, own: Vec<String>) -> Value {
    let keys = of_image.as_object().into_iter().flat_map(|set| set.keys().cloned()).chain(own);
    Value::map_or_null(keys.map(|key| (key, Value::Struct(Vec::new()))).collect())
}

fn show_stop_timeout(grace: Option<ProtoDuration>) -> Value {
    grace.map_or(Value::OMITTED, |grace| (nanoseconds(Some(&grace)) / 1_000_000_000).into())
}

fn read_stop_timeout(seconds: Option<i32>) -> Result<Option<ProtoDuration>> {
    Ok(seconds.map(grace_period))
}

/// Converts a stop timeout. A negative timeout is unlimited.
pub fn grace_period(seconds: i32) -> ProtoDuration {
    ProtoDuration { seconds: i64::from(if seconds < 0 { i32::MAX } else { seconds }), nanos: 0 }
}
