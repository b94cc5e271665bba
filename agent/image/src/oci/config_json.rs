//! Reads image configs as leniently as Docker does, because images that only Docker was tried with
//! are in circulation.

use serde_json::{Map, Value};

use super::json::{self, JsonError};

/// Keys of `config` that Docker reads regardless of their case.
const KEYS: &str = "Cmd Entrypoint Env ExposedPorts Healthcheck Labels OnBuild Shell StopSignal \
    User Volumes WorkingDir";

/// Parses an image config, and converts what Docker accepts to the form of the OCI image-spec
/// (config.md). The result does not have the image's digest.
pub(crate) fn read(bytes: &[u8]) -> Result<Value, JsonError> {
    let mut document: Value = json::read(bytes)?;
    if let Some(Value::Object(run)) = document.get_mut("config") {
        normalize(run);
    }
    if let Some(layers @ Value::Null) = document.pointer_mut("/rootfs/diff_ids") {
        *layers = Value::Array(Vec::new());
    }
    Ok(document)
}

fn normalize(run: &mut Map<String, Value>) {
    for key in KEYS.split(' ') {
        if !run.contains_key(key)
            && let Some(other) = run.keys().find(|other| other.eq_ignore_ascii_case(key)).cloned()
            && let Some(value) = run.remove(&other)
        {
            run.insert(key.to_owned(), value);
        }
    }
    for (key, value) in run {
        match (key.as_str(), value) {
            ("Cmd" | "Entrypoint" | "Shell", value @ Value::String(_)) => {
                *value = Value::Array(vec![value.take()]);
            }
            ("Labels", Value::Object(labels)) => replace_nulls(labels, &"".into()),
            ("ExposedPorts" | "Volumes", Value::Object(set)) => {
                replace_nulls(set, &Map::new().into());
            }
            _ => {}
        }
    }
}

fn replace_nulls(map: &mut Map<String, Value>, empty: &Value) {
    map.values_mut().filter(|value| value.is_null()).for_each(|value| value.clone_from(empty));
}

#[cfg(test)]
mod tests {
    use crate::oci::manifest::{read_config, read_health_check};

    #[test]
    fn accepts_configs_that_docker_runs() {
        let bytes = br#"{"os": "linux", "architecture": "amd64", "history": null,
            "rootfs": {"type": "layers", "diff_ids": null},
            "config": {"Cmd": "sh", "entrypoint": "/my init", "Shell": "ash", "Labels": {"a": null},
                "Volumes": {"/v": null}, "Healthcheck": {"Test": ["CMD-SHELL", "true"]}}}"#;
        let run = read_config(bytes).unwrap().0.config().clone().unwrap();
        assert_eq!(run.cmd().as_deref().unwrap(), ["sh"]);
        assert_eq!(run.entrypoint().as_deref().unwrap(), ["/my init"]);
        assert_eq!(run.volumes().as_deref().unwrap(), ["/v"]);
        assert_eq!(read_health_check(bytes).unwrap().test, ["CMD", "ash", "true"]);
    }
}
