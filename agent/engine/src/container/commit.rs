//! Builds the configuration of a committed image from the base image and the container's run
//! options, as `docker commit` does.

use serde_json::{Map, Value, json};
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{ContainerSpec, HealthCheck, PortSpec};

/// Returns the new image's configuration as JSON. `image` is the base image's configuration, and
/// `overrides` take precedence over the container's options.
pub(crate) fn configuration(
    image: &str,
    spec: &ContainerSpec,
    ports: &[PortSpec],
    overrides: Map<String, Value>,
) -> Result<String, serde_json::Error> {
    let mut document: Map<String, Value> = match image {
        "" => Map::new(),
        image => serde_json::from_str(image)?,
    };
    let mut run = match document.remove("config") {
        Some(Value::Object(run)) => run,
        _ => Map::new(),
    };

    set_options(&mut run, spec);
    let env = environment(&run, &spec.env);
    run.insert("Env".to_owned(), env.into());

    let ports = ports
        .iter()
        .flat_map(PortSpec::individual_ports)
        .map(|port| format!("{}/{}", port.target_port, port.protocol()));
    let labels = spec.labels.iter().map(|(name, value)| (name.clone(), json!(value)));
    let ports = ports.map(|port| (port, json!({})));
    for (name, entries) in [("Labels", labels.collect()), ("ExposedPorts", ports.collect())] {
        add(&mut run, name, entries);
    }

    apply_overrides(&mut run, overrides)?;
    document.insert("config".to_owned(), run.into());
    serde_json::to_string(&document)
}

/// Replaces the image's settings in `run` with those that the container sets.
fn set_options(run: &mut Map<String, Value>, spec: &ContainerSpec) {
    let mut set = |name: &str, value: Value| drop(run.insert(name.to_owned(), value));
    if spec.overrides_command() {
        set("Entrypoint", json!(spec.command));
    }
    if spec.overrides_args() || spec.overrides_command() {
        set("Cmd", json!(spec.args));
    }

    for (name, text) in
        [("WorkingDir", &spec.working_dir), ("User", &spec.user), ("StopSignal", &spec.stop_signal)]
    {
        if !text.is_empty() {
            set(name, text.as_str().into());
        }
    }
    if let Some(check) = spec.healthcheck.as_ref().filter(|check| !check.test.is_empty()) {
        set("Healthcheck", health_check(check));
    }
}

/// Merges maps and the environment, and replaces other settings. Null and "" change nothing.
fn apply_overrides(
    run: &mut Map<String, Value>,
    overrides: Map<String, Value>,
) -> Result<(), serde_json::Error> {
    // As in a Dockerfile, a new entrypoint does not inherit the command.
    if overrides.get("Entrypoint").is_some_and(|words| words.get(0).is_some()) {
        run.remove("Cmd");
    }
    for (name, value) in overrides {
        match value {
            value if value.is_null() || value == "" => {}
            Value::Object(entries) => add(run, &name, entries.into_iter().collect()),
            value if name == "Env" => {
                let env = environment(run, &serde_json::from_value::<Vec<String>>(value)?);
                run.insert(name, env.into());
            }
            value => drop(run.insert(name, value)),
        }
    }
    Ok(())
}

/// Merges `entries` into the map `name` in `run`, which is created if necessary.
fn add(run: &mut Map<String, Value>, name: &str, entries: Vec<(String, Value)>) {
    if entries.is_empty() {
        return;
    }
    match run.get_mut(name) {
        Some(Value::Object(object)) => object.extend(entries),
        _ => drop(run.insert(name.to_owned(), Map::from_iter(entries).into())),
    }
}

/// Returns `env` followed by the image variables that it does not override, as in Docker.
fn environment(run: &Map<String, Value>, env: &[String]) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    // A name without a value unsets the variable.
    let is_inherited = |old: &&str| env.iter().all(|entry| name(entry) != name(old));
    let image = run.get("Env").and_then(Value::as_array).into_iter().flatten();
    let image = image.filter_map(Value::as_str).filter(is_inherited).map(str::to_owned);
    env.iter().filter(|entry| entry.contains('=')).cloned().chain(image).collect()
}

fn health_check(check: &HealthCheck) -> Value {
    let mut value = json!({"Test": check.test, "Retries": check.retries});
    for (name, time) in [
        ("Interval", &check.interval),
        ("Timeout", &check.timeout),
        ("StartPeriod", &check.start_period),
        ("StartInterval", &check.start_interval),
    ] {
        if let Some(time) = time {
            value[name] = u64::try_from(std_duration(time).as_nanos()).unwrap_or(0).into();
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_run_options_into_image_config() {
        let image = json!({
            "os": "linux",
            "config": {"Cmd": ["old"], "Entrypoint": ["/e"], "Env": ["A=1", "B=2"], "Labels": {"a": "b"}},
        });
        let spec = ContainerSpec {
            args: vec!["new".to_owned()],
            set_args: true,
            env: vec!["B".to_owned(), "A=3".to_owned(), "C=4".to_owned()],
            user: "5".to_owned(),
            labels: [("c".to_owned(), "d".to_owned())].into(),
            ..ContainerSpec::default()
        };
        let port = PortSpec { target_port: 80, ..PortSpec::default() };
        let merged = configuration(&image.to_string(), &spec, &[port], Map::new()).unwrap();
        let merged: Value = serde_json::from_str(&merged).unwrap();
        let want = json!({
            "os": "linux",
            "config": {
                "Cmd": ["new"], "Entrypoint": ["/e"], "Env": ["A=3", "C=4"], "User": "5",
                "Labels": {"a": "b", "c": "d"}, "ExposedPorts": {"80/tcp": {}},
            },
        });
        assert_eq!(merged, want);
        let spec = ContainerSpec { set_command: true, ..ContainerSpec::default() };
        let merged: Value = serde_json::from_str(
            &configuration(&image.to_string(), &spec, &[], Map::new()).unwrap(),
        )
        .unwrap();
        assert_eq!(
            (&merged["config"]["Entrypoint"], &merged["config"]["Cmd"]),
            (&json!([]), &json!([]))
        );
    }
}
