//! Adapts a third-party compose file to the test host. An override file substitutes the missing
//! images, devices and directories and leaves everything else unchanged.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use shoal_tests::Agent;

use super::stub_image::{ENTRYPOINT_SCRIPT, IMAGE};

pub(super) struct Project {
    pub(super) name: String,
    files: Vec<String>,
    /// The resolved model from `stack config`.
    pub(super) model: Value,
}

impl Project {
    /// Loads the project in `dir` and generates its override file.
    pub(super) fn open(agent: &Agent, dir: &Path) -> Self {
        let name = dir.file_name().unwrap().to_str().unwrap();
        // The numeric prefix only orders the projects.
        let name = name
            .trim_start_matches(|character: char| character.is_ascii_digit() || character == '-');
        let file = dir.join("compose.yml");
        let files = vec![file.display().to_string()];
        let mut project = Self { name: name.to_owned(), files, model: Value::Null };
        project.resolve(agent);
        let more = dir.join("stand-in.yml");
        fs::write(&more, override_file(&project.model, dir)).unwrap();
        project.files.push(more.display().to_string());
        project.resolve(agent);
        project
    }

    fn with_files<'a>(&'a self, args: &[&'a str]) -> Vec<&'a str> {
        let files = self.files.iter().flat_map(|file| ["-f", file]);
        args.iter().copied().chain(files).collect()
    }

    fn resolve(&mut self, agent: &Agent) {
        let args = ["stack", "config", "--format", "json", "-p", &self.name];
        let shown = agent.must(&self.with_files(&args));
        self.model = serde_json::from_str(&shown).unwrap();
    }

    /// Creates the external networks, volumes and node labels that the project expects.
    pub(super) fn create_prerequisites(&self, agent: &Agent, node: &str) {
        for kind in ["network", "volume"] {
            let all = self.model[format!("{kind}s")].as_object();
            for resource in all.into_iter().flat_map(|all| all.values()) {
                if resource["external"] == true {
                    // Another project may have created it already.
                    let _ = agent.ctl(&[kind, "create", resource["name"].as_str().unwrap()]);
                }
            }
        }
        for service in self.services().iter().map(|(_, service)| service) {
            let constraints = service["deploy"]["placement"]["constraints"].as_array();
            for text in constraints.into_iter().flatten().filter_map(Value::as_str) {
                if let Some((label, value)) =
                    text.strip_prefix("node.labels.").and_then(|rest| rest.split_once("=="))
                {
                    let label = format!("{}={}", label.trim(), value.trim());
                    agent.must(&["node", "update", "--label-add", &label, node]);
                }
            }
        }
    }

    pub(super) fn services(&self) -> Vec<(&str, &Value)> {
        let services = self.model["services"].as_object().unwrap();
        services.iter().map(|(name, service)| (name.as_str(), service)).collect()
    }

    /// Returns the ports and names that no other project can use at the same time.
    pub(super) fn claims(&self) -> BTreeSet<String> {
        let ports = self.services().into_iter().flat_map(|(_, service)| {
            let ports = service["ports"].as_array().into_iter().flatten();
            let ports = ports.map(|port| format!("{}/{}", port["published"], port["protocol"]));
            ports.chain(service["container_name"].as_str().map(str::to_owned)).collect::<Vec<_>>()
        });
        let networks = self.model["networks"].as_object().into_iter().flat_map(|all| all.values());
        let own = networks.filter(|network| network["external"] != true);
        ports.chain(own.map(|network| network["name"].to_string())).collect()
    }

    pub(super) fn deploy(&self, agent: &Agent) -> Result<(), String> {
        let args = ["stack", "deploy", "--timeout", "90s", "--monitor", "100ms", &self.name];
        let output = agent.ctl(&self.with_files(&args));
        match output.code {
            0 => Ok(()),
            _ => {
                Err(format!("{}{}", output.stderr, agent.ctl(&["stack", "ps", &self.name]).stdout))
            }
        }
    }
}

/// Generates the override file that substitutes images and missing host resources.
fn override_file(model: &Value, dir: &Path) -> String {
    let mut text = "services:\n".to_owned();
    for (name, service) in model["services"].as_object().unwrap() {
        let _ = writeln!(text, "  {name}:");
        match service["build"]["context"].as_str() {
            Some(context) => {
                write_context(Path::new(context));
                text += "    x-built: true\n";
            }
            None => text += &format!("    image: {IMAGE}\n"),
        }
        if service["healthcheck"]["test"].is_array() {
            // Check frequently so that dependent services start promptly.
            text += "    healthcheck: {start_period: 1m, start_interval: 200ms}\n";
        }
        let mounts = service["volumes"].as_array().into_iter().flatten();
        let mounts: Vec<Value> = mounts.map(|mount| adapt_mount(mount, service, dir)).collect();
        let devices = service["devices"].as_array().into_iter().flatten().cloned();
        let devices: Vec<Value> = devices.map(adapt_device).collect();
        text += &limits(service);
        for (key, list) in [("volumes", mounts), ("devices", devices)] {
            if !list.is_empty() {
                let _ = writeln!(
                    text,
                    "    {key}: !override {}",
                    json!(list).to_string().replace('$', "$$")
                );
            }
        }
    }
    text
}

/// Writes a Dockerfile that only rebuilds the stand-in image.
fn write_context(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    let text = format!("ARG BASE_IMAGE={IMAGE}\nFROM $BASE_IMAGE\n");
    fs::write(dir.join("Dockerfile"), text).unwrap();
}

/// Returns an override that resets `ulimits` if the service sets memlock and this process cannot
/// raise resource limits.
fn limits(service: &Value) -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let own = status.lines().find_map(|line| line.strip_prefix("CapEff:\t")).unwrap();
    // CAP_SYS_RESOURCE
    let may_raise = u64::from_str_radix(own, 16).unwrap() & (1 << 24) != 0;
    match service["ulimits"]["memlock"].is_null() || may_raise {
        true => String::new(),
        false => "    ulimits: !reset null\n".to_owned(),
    }
}

fn adapt_mount(mount: &Value, service: &Value, dir: &Path) -> Value {
    let mut mount = mount.clone();
    let source = PathBuf::from(mount["source"].as_str().unwrap_or_default());
    if mount["type"] == "image" {
        mount["source"] = json!(IMAGE);
    }
    if mount["type"] != "bind" || source.ends_with("docker.sock") {
        return mount;
    }
    if !source.starts_with(dir) && !source.exists() {
        // Use a path outside the project, because project paths would pin the service to one node.
        let own = dir.with_file_name("").join("../host");
        fs::create_dir_all(&own).unwrap();
        let own = own.canonicalize().unwrap().join(source.strip_prefix("/").unwrap());
        if source.starts_with("/etc") {
            fs::create_dir_all(own.parent().unwrap()).unwrap();
            fs::write(&own, "").unwrap();
        } else {
            fs::create_dir_all(&own).unwrap();
        }
        mount["source"] = json!(own);
    }
    // Only the short syntax creates missing directories, and the fixtures include none.
    if source.starts_with(dir) && !source.exists() && mount["bind"].is_null() {
        fs::create_dir_all(&source).unwrap();
    }
    // The entrypoint may be inside this bind mount.
    let target = Path::new(mount["target"].as_str().unwrap());
    let program = Path::new(service["entrypoint"][0].as_str().unwrap_or_default());
    if let Ok(below) = program.strip_prefix(target) {
        let program = source.join(below);
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        fs::write(&program, ENTRYPOINT_SCRIPT).unwrap();
        fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    }
    mount
}

fn adapt_device(mut device: Value) -> Value {
    let source = device["source"].as_str().unwrap_or_default();
    if source.starts_with('/') && !Path::new(source).exists() {
        device["source"] = json!("/dev/null");
    }
    device
}
