//! A stand-in for every image. Its entrypoint accepts any arguments and runs until signaled. Other
//! commands, including health checks, exit with code 0.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use shoal_tests::{Agent, busybox_root};

pub(super) const IMAGE: &str = "stand-in";

/// The entrypoint script. It invokes busybox directly because `/bin/sh` is stubbed for health
/// checks.
pub(super) const ENTRYPOINT_SCRIPT: &str = "#!/bin/busybox sh
trap 'exit 0' TERM INT USR1
while :; do
    /bin/busybox sleep 1000 &
    wait $!
done
";
const SUCCESS_SCRIPT: &str = "#!/bin/busybox sh\n";
/// An /etc/group with the groups that common images define.
const GROUPS: &str = "root:x:0:\ndialout:x:20:\nweb:x:33:\nvideo:x:44:\n";

/// The entrypoint and health check executables that the projects refer to.
#[derive(Debug, Default)]
pub(super) struct Programs {
    entrypoints: BTreeSet<String>,
    checks: BTreeSet<String>,
}

impl Programs {
    pub(super) fn add(&mut self, model: &Value) {
        let word = |value: &Value| value.as_str().map(str::to_owned);
        for service in model["services"].as_object().into_iter().flat_map(|all| all.values()) {
            self.entrypoints.extend(word(&service["entrypoint"][0]));
            let test = &service["healthcheck"]["test"];
            self.checks.extend(word(&test[1]).filter(|_| test[0] == "CMD"));
        }
    }
}

fn write(root: &Path, name: &str, text: &str) {
    let path = match name.strip_prefix('/') {
        Some(path) => root.join(path),
        None => root.join("bin").join(name),
    };
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    // Remove any busybox symlink at this path.
    let _ = fs::remove_file(&path);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
}

/// Builds the image and imports it on every agent.
pub(super) fn import(agents: &[&Agent], programs: &Programs) {
    let root = agents[0].dir().join(IMAGE);
    busybox_root(&root);
    fs::write(root.join("etc/group"), GROUPS).unwrap();
    // Content for image mounts.
    fs::create_dir(root.join("shown")).unwrap();
    symlink("/see", root.join("shown/link")).unwrap();
    write(&root, "sh", SUCCESS_SCRIPT);
    programs.checks.iter().for_each(|name| write(&root, name, SUCCESS_SCRIPT));
    write(&root, "/see", ENTRYPOINT_SCRIPT);
    programs.entrypoints.iter().for_each(|name| write(&root, name, ENTRYPOINT_SCRIPT));
    let archive = agents[0].dir().join("stand-in.tar").display().to_string();
    let packed = Command::new("tar").args(["-cf", &archive, "-C"]).arg(&root).arg(".").status();
    assert!(packed.unwrap().success());
    for agent in agents {
        agent.must(&["image", "import", &archive, IMAGE, "--entrypoint", "[\"/see\"]"]);
    }
}
