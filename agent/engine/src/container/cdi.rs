//! Container Device Interface (CDI, SPEC.md) support for devices such as GPUs. A device is named
//! `VENDOR/CLASS=DEVICE`, or `CLASS=DEVICE` for any installed vendor. Spec files are read again for
//! each container.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde::Deserialize;
use shoal_proto::v1::{Mount, MountType};

use super::mounts::clean;

/// CDI spec directories. Later ones take precedence.
const SPEC_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// A CDI spec file. Fields that do not affect the container are ignored.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiSpec {
    kind: String,
    #[serde(default)]
    devices: Vec<CdiDevice>,
    #[serde(default)]
    container_edits: ContainerEdits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CdiDevice {
    name: String,
    #[serde(default)]
    container_edits: ContainerEdits,
}

/// Changes that a CDI device makes to a container.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ContainerEdits {
    #[serde(default)]
    pub(super) env: Vec<String>,
    #[serde(default)]
    pub(super) device_nodes: Vec<DeviceNode>,
    #[serde(default)]
    pub(super) mounts: Vec<Bind>,
    #[serde(default)]
    pub(super) hooks: Vec<Hook>,
    #[serde(default, rename = "additionalGids")]
    pub(super) groups: Vec<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeviceNode {
    pub(super) path: String,
    #[serde(default)]
    pub(super) host_path: String,
    #[serde(default)]
    pub(super) permissions: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Bind {
    pub(super) host_path: String,
    pub(super) container_path: PathBuf,
    #[serde(default)]
    pub(super) options: Vec<String>,
}

impl Bind {
    /// Converts to a mount, keeping only what determines write access and visibility.
    pub(super) fn as_mount(&self) -> Mount {
        let has =
            |words: &[&str]| self.options.iter().find(|option| words.contains(&option.as_str()));
        Mount {
            r#type: MountType::Bind.into(),
            source: self.host_path.clone(),
            target: clean(&self.container_path).to_string_lossy().into_owned(),
            read_only: has(&["ro", "rro"]).is_some(),
            propagation: has(&["shared", "rshared", "slave", "rslave"])
                .cloned()
                .unwrap_or_default(),
            ..Mount::default()
        }
    }
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Hook {
    pub(super) hook_name: String,
    pub(super) path: PathBuf,
    #[serde(default)]
    pub(super) args: Vec<String>,
    #[serde(default)]
    pub(super) env: Vec<String>,
    pub(super) timeout: Option<i64>,
}

/// Returns the combined container edits for the named devices.
pub(super) fn edits(names: &[String]) -> anyhow::Result<ContainerEdits> {
    if names.is_empty() {
        return Ok(ContainerEdits::default());
    }
    edits_from(&SPEC_DIRS.map(Path::new), names)
}

/// Reads the spec files in `dirs` and combines the edits of the named devices.
fn edits_from(dirs: &[&Path], names: &[String]) -> anyhow::Result<ContainerEdits> {
    let mut known: BTreeMap<String, ContainerEdits> = BTreeMap::new();
    let mut common_by_kind: BTreeMap<String, ContainerEdits> = BTreeMap::new();
    let mut unreadable = Vec::new();
    for path in dirs.iter().flat_map(|dir| files(dir)) {
        match read(&path) {
            Ok(description) => {
                let CdiSpec { kind, devices, container_edits } = description;
                for device in devices {
                    known.insert(format!("{kind}={}", device.name), device.container_edits);
                }
                common_by_kind.insert(kind, container_edits);
            }
            // The file may be unrelated, so report it only if a device is not found.
            Err(error) => unreadable.push(format!("{}: {error}", path.display())),
        }
    }

    let mut all = ContainerEdits::default();
    let mut applied_kinds = Vec::new();
    for name in names.iter().flat_map(|name| expand_name(&known, &common_by_kind, name)) {
        let (kind, _) = name.split_once('=').unwrap_or((&name, ""));
        let edits = known.get(&name).ok_or_else(|| unknown_device(&name, &known, &unreadable))?;
        all.add(edits);

        // Apply each kind's common edits only once.
        if !applied_kinds.iter().any(|known| known == kind) {
            applied_kinds.push(kind.to_owned());
            if let Some(edits) = common_by_kind.get(kind) {
                all.add(edits);
            }
        }
    }

    match all.hooks.iter().find(|hook| hook.hook_name != "createContainer") {
        Some(hook) => Err(anyhow!(
            "a CDI device requires running {} as a {} hook; only createContainer is supported",
            hook.path.display(),
            hook.hook_name
        )),
        None => Ok(all),
    }
}

/// Returns the error for a missing device, with the `known` devices and the unreadable files.
fn unknown_device(
    name: &str,
    known: &BTreeMap<String, ContainerEdits>,
    unreadable: &[String],
) -> anyhow::Error {
    let mut available: Vec<&str> = known.keys().map(String::as_str).collect();
    if available.is_empty() {
        available.push("none");
    }
    let available = available.join(", ");
    let unreadable: String = unreadable.iter().map(|error| format!("; {error}")).collect();
    anyhow!(
        "CDI device {name:?} is not known on this node (/etc/cdi, /var/run/cdi); \
                 available devices: {available}{unreadable}"
    )
}

/// Expands a name to fully qualified device names. A missing vendor defaults to the first one with
/// that class. `all` expands to every device of the kind, unless the spec defines a device with
/// that name.
fn expand_name(
    known: &BTreeMap<String, ContainerEdits>,
    common_by_kind: &BTreeMap<String, ContainerEdits>,
    name: &str,
) -> Vec<String> {
    let (kind, device) = name.split_once('=').unwrap_or((name, ""));
    let is_of_class = |full: &&String| full.split_once('/').is_some_and(|(_, class)| class == kind);
    let kind = common_by_kind.keys().find(is_of_class).map_or(kind, String::as_str);
    let name = format!("{kind}={device}");
    if device != "all" || known.contains_key(&name) || !common_by_kind.contains_key(kind) {
        return vec![name];
    }
    let is_of_kind =
        |name: &&String| name.split_once('=').is_some_and(|(device_kind, _)| device_kind == kind);
    known.keys().filter(is_of_kind).cloned().collect()
}

impl ContainerEdits {
    fn add(&mut self, other: &Self) {
        self.env.extend(other.env.iter().cloned());
        self.device_nodes.extend(other.device_nodes.iter().cloned());
        self.mounts.extend(other.mounts.iter().cloned());
        self.hooks.extend(other.hooks.iter().cloned());
        self.groups.extend(&other.groups);
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let is_spec = |path: &PathBuf| {
        let extension = path.extension().and_then(|extension| extension.to_str());
        matches!(extension, Some("json" | "yaml" | "yml"))
    };
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_spec).collect();
    files.sort();
    files
}

/// Parses a spec file as YAML, which also covers JSON.
fn read(path: &Path) -> anyhow::Result<CdiSpec> {
    let text = std::fs::read_to_string(path)?;
    Ok(serde_saphyr::from_str(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU: &str = r#"
cdiVersion: 0.6.0
kind: vendor.com/gpu
containerEdits:
  env: [DRIVER=1]
  mounts:
    - {hostPath: /usr/lib/driver.so, containerPath: /usr/lib/driver.so, options: [ro, bind]}
devices:
  - name: "0"
    containerEdits:
      deviceNodes: [{path: /dev/gpu0, hostPath: /dev/null}]
  - name: all
    containerEdits:
      deviceNodes: [{path: /dev/gpu0}, {path: /dev/gpu1, permissions: rw}]
      additionalGids: [44]
      hooks: [{hookName: createContainer, path: /usr/bin/hook, args: [hook, update]}]
"#;

    fn resolve(files: &[(&str, &str)], names: &[&str]) -> anyhow::Result<ContainerEdits> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        edits_from(&[dir.path()], &names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn merges_device_edits_and_common_edits_once() {
        let names = ["vendor.com/gpu=0", "vendor.com/gpu=all"];
        let edits = resolve(&[("gpu.yaml", GPU)], &names).unwrap();
        assert_eq!(edits.env, ["DRIVER=1"]);
        assert_eq!(edits.mounts.len(), 1);
        let nodes: Vec<&str> = edits.device_nodes.iter().map(|node| node.path.as_str()).collect();
        assert_eq!(nodes, ["/dev/gpu0", "/dev/gpu0", "/dev/gpu1"]);
        assert_eq!(edits.groups, [44]);
        assert_eq!(edits.hooks[0].args, ["hook", "update"]);
        assert_eq!(resolve(&[("gpu.yaml", GPU)], &["gpu=0"]).unwrap().device_nodes.len(), 1);
        let json = r#"{"cdiVersion": "0.5.0", "kind": "a.b/c", "devices": [{"name": "x",
            "containerEdits": {"env": ["A=1"]}}]}"#;
        assert_eq!(resolve(&[("c.json", json)], &["a.b/c=x"]).unwrap().env, ["A=1"]);
    }

    #[test]
    fn unknown_device_error_lists_available_devices() {
        let error = resolve(&[("gpu.yaml", GPU), ("bad.json", "{")], &["vendor.com/gpu=7"])
            .unwrap_err()
            .to_string();
        for word in ["vendor.com/gpu=7", "vendor.com/gpu=all", "bad.json"] {
            assert!(error.contains(word), "{word}: {error}");
        }
        let other = GPU.replace("createContainer", "poststop");
        let error =
            resolve(&[("gpu.yaml", &other)], &["vendor.com/gpu=all"]).unwrap_err().to_string();
        assert!(error.contains("poststop"), "{error}");
    }
}
