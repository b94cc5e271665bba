//! Runs the container check in a child process with its own network and mount namespaces, so that
//! it changes neither the host's network nor that of a running agent.

use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, anyhow, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use prost::Message as _;
use shoal_engine::check::{connection_without_node, start_failure};
use shoal_network::{Engine, EngineConfig, FirewallKind};
use shoal_proto::v1::{Finding, NodeCheck};
use shoal_runtime::{Runtime, RuntimeConfig};

/// The first argument of the child process. A directory and an optional firewall backend follow.
pub(crate) const SUBCOMMAND: &str = "check-sandbox";
/// Hiding these keeps the child from registering with firewalld, whose bus socket is in /run, and
/// from replacing the AppArmor profile.
const HIDDEN_DIRS: [&str; 2] = ["/run", "/sys/module/apparmor"];

/// Runs the check with temporary files in `dir`.
pub(super) fn run(dir: &Path, firewall: Option<FirewallKind>) -> Vec<Finding> {
    let run = || {
        let mut command = Command::new("/proc/self/exe");
        command.arg(SUBCOMMAND).arg(dir).args(firewall.map(|kind| kind.to_string()));
        // In its own process group, the child survives Ctrl-C and cleans up.
        let output = command.process_group(0).output()?;
        ensure!(output.status.success(), "the test process has failed ({})", output.status);
        Ok(NodeCheck::decode(output.stdout.as_slice())?.findings)
    };
    run().unwrap_or_else(|error| vec![start_failure(&error)])
}

/// The entry point of the child process, which writes an encoded [`NodeCheck`] to stdout.
pub(crate) fn main() -> std::io::Result<()> {
    let findings = check().unwrap_or_else(|error| vec![start_failure(&error)]);
    std::io::stdout().write_all(&NodeCheck { findings, ..NodeCheck::default() }.encode_to_vec())
}

fn check() -> anyhow::Result<Vec<Finding>> {
    let mut arguments = std::env::args_os().skip(2);
    let parent = PathBuf::from(arguments.next().context("missing directory")?);
    let firewall = arguments.next().map(|kind| kind.to_string_lossy().parse()).transpose()?;
    isolate().map_err(|error| anyhow!("cannot create namespaces and mounts: {error}"))?;
    let tokio = tokio::runtime::Runtime::new()?;
    let name = format!("shoal-check-{:x}", crate::host::random_bits()?);
    let dir = parent.join(format!(".{name}"));
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.map_err(|error| anyhow!("cannot write to {}: {error}", parent.display()))?;
    let findings = crate::host::dir_permissions::check(&dir, "--data-dir")
        .and_then(|()| tokio.block_on(run_containers(name, &dir, firewall)));
    tokio.shutdown_background();
    fs::remove_dir_all(&dir)?;
    findings
}

/// Must run before the process has a second thread.
fn isolate() -> nix::Result<()> {
    const NONE: Option<&str> = None;
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    let mut hidden = HIDDEN_DIRS.into_iter().filter(|dir| Path::new(dir).exists());
    hidden.try_for_each(|dir| {
        mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))
    })
}

async fn run_containers(
    cgroup_parent: String,
    dir: &Path,
    firewall: Option<FirewallKind>,
) -> anyhow::Result<Vec<Finding>> {
    let runtime =
        Runtime::open(RuntimeConfig { run_dir: "/run/containers".into(), cgroup_parent })?;
    let engine = Engine::open(EngineConfig {
        instance: "check".to_owned(),
        state_dir: "/run/network".into(),
        key_file: "/run/wireguard.key".into(),
        kept_ports_file: None,
        resolv_conf: "/dev/null".into(),
        program: runtime.binary_path(),
        firewall,
        allow_forwarding: false,
        load_classifier: shoal_runtime::load_classifier,
    })
    .await?;
    let findings = connection_without_node(&runtime, &engine, dir).await;
    let deleted: Vec<_> = runtime.list()?.iter().map(|id| runtime.delete(id)).collect();
    // This stops the proxy. Whatever it fails to remove disappears with the namespace.
    let _ = engine.remove_all().await;
    runtime.close();
    deleted.into_iter().collect::<Result<(), _>>()?;
    findings
}
