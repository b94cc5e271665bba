//! Runs build commands in temporary, unlisted containers with the usual confinement.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount;
use shoal_image::Platform;
use shoal_image::build::{
    Command, CommandError, CommandMount, CopyMemoryPool, GitMemoryLimit, MountSource, NetworkMode,
    Output, Runner, Running,
};
use shoal_proto::TaskId;
use shoal_proto::api::git_source;
use shoal_proto::v1::{BuildSpec, ContainerLimits, ContainerSpec, LogDriver};
use shoal_runtime::{ConsoleEvent, ConsoleReader, ConsoleWriter, RuntimeError, spec};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ssh::Relays;
use crate::container::{self, CreateParams, Sandbox, StartError};
use crate::host::memory_limits::{Helper, MemoryLimit};
use crate::host::random_bits;
use crate::node::Node;
use crate::standalone::{Attachment, StandaloneContainers};

/// Default hostname of build containers. Fixed, so that build output is reproducible.
const HOSTNAME: &str = "build";
/// CPU weight of a build step. Other containers have 1024 by default.
const CPU_SHARES: u64 = 128;
/// Makes build steps the first choice of the OOM killer (proc_pid_oom_score_adj(5)).
const OOM_SCORE_ADJ: i32 = 1000;
/// Name of the cgroup that holds the steps of all Git sources.
const SOURCE_CGROUP: &str = "git-builds";
/// Maximum number of processes and threads in [`SOURCE_CGROUP`]: half the kernel's default `pid_max`.
const MAX_SOURCE_PIDS: i64 = 16_384;
/// Maximum number of processes and threads in one step of a Git source.
const MAX_SOURCE_STEP_PIDS: i64 = 4096;

fn hostname(command: &Command) -> &str {
    if command.hostname.is_empty() { HOSTNAME } else { &command.hostname }
}

/// Runner for build commands. Clones share state.
#[derive(Clone)]
pub struct CommandRunner {
    standalone: StandaloneContainers,
    /// Running commands and their cleanup, which continues after a build is canceled.
    in_flight: TaskTracker,
    /// Whether the commands belong to the build of a Git source.
    is_for_git_source: bool,
    /// The stack whose names the commands resolve. Empty for a build outside a stack.
    stack: String,
    /// The memory for the COPY and ADD steps of all Git sources, which run in the agent.
    source_copies: Arc<CopyMemoryPool>,
}

impl CommandRunner {
    /// Creates a runner that applies the node's memory limits.
    pub fn new(standalone: StandaloneContainers) -> Self {
        let limit = standalone.node().memory_limits.source_copies();
        let description =
            format!("the file lists of all Git sources on the build node share {limit}");
        let bytes = usize::try_from(limit.bytes).unwrap_or(usize::MAX);
        let source_copies = CopyMemoryPool::new(bytes, description);
        Self {
            standalone,
            in_flight: TaskTracker::new(),
            is_for_git_source: false,
            stack: String::new(),
            source_copies,
        }
    }

    /// Returns the runner for the commands of one build.
    pub(crate) fn for_build(&self, spec: &BuildSpec) -> Self {
        // The access policy sets a source's cache scope to its user name in brackets.
        let scope = spec.cache_scope.trim_start_matches('[');
        Self {
            is_for_git_source: scope.starts_with(git_source::USER_PREFIX),
            stack: spec.stack.clone(),
            ..self.clone()
        }
    }

    /// Returns the node's memory limit for each command.
    fn memory_limit(&self) -> Option<MemoryLimit> {
        let limits = &self.node().memory_limits;
        limits.build_step().or(self.is_for_git_source.then(|| limits.source_builds()))
    }

    /// Moves a command into the cgroup that all Git sources share, so that no number of parallel
    /// steps, services and sources can exhaust the node.
    async fn share_source_limits(&self, spec: &mut ContainerSpec) -> Result<(), RuntimeError> {
        let runtime = self.node().runtime.clone();
        let memory_bytes = self.node().memory_limits.source_builds().signed_bytes();
        let create = move || runtime.shared_cgroup(SOURCE_CGROUP, memory_bytes, MAX_SOURCE_PIDS);
        spec.cgroup_parent = container::blocking(create).await?;
        spec.limits.get_or_insert_default().pids = MAX_SOURCE_STEP_PIDS;
        Ok(())
    }

    fn out_of_memory(&self) -> CommandError {
        let message = "the command ran out of memory and was killed";
        let limits = &self.node().memory_limits;
        let shared = self.is_for_git_source.then(|| limits.source_builds());
        CommandError(match (limits.build_step(), shared) {
            (Some(step), Some(shared)) if step.bytes < shared.bytes => {
                format!("{message}: each step on the build node may use {step}")
            }
            (_, Some(shared)) => {
                format!("{message}: the builds of all Git sources on the build node share {shared}")
            }
            (Some(step), None) => format!("{message}: each step on this node may use {step}"),
            (None, None) => message.to_owned(),
        })
    }

    /// Waits until all commands have been cleaned up. No new commands may be started.
    pub async fn finish(&self) {
        self.in_flight.close();
        self.in_flight.wait().await;
    }

    fn node(&self) -> &Node {
        self.standalone.node()
    }

    /// Runs a command and cleans up after it. Startup is not cancelable, because a partly created
    /// container cannot be removed safely.
    async fn run_to_completion(
        self,
        command: Command,
        output: mpsc::Sender<Output>,
        cancel: CancellationToken,
    ) -> (Command, Result<i32, CommandError>) {
        let mut relays = Relays::default();
        let result = match self.start(&command, &output, &mut relays).await {
            Ok(StartOutcome::Running(console)) => tokio::select! {
                result = self.stream_output(&command.id, console, &output) => result,
                () = cancel.cancelled() => Err(CommandError("the command was canceled".to_owned())),
            },
            Ok(StartOutcome::Failed(code)) => Ok(code),
            Err(error) => Err(error),
        };

        self.remove_container(&command.id).await;
        // Release the remaining host resources while the next command runs.
        let standalone = self.standalone.clone();
        let id = command.id.clone();
        let released = self.in_flight.spawn(async move { release(&standalone, &id).await });
        // Wait for the release on a named network, because scripts remove it right after the build.
        if matches!(command.network, NetworkMode::Named(_)) {
            let _ = released.await;
        }
        (command, result)
    }

    /// Kills and deletes the container, then removes its secrets. No process uses its files
    /// afterwards.
    async fn remove_container(&self, id: &str) {
        loop {
            let runtime = self.node().runtime.clone();
            let name = id.to_owned();
            let Err(error) = container::blocking(move || runtime.delete(&name)).await else {
                break;
            };
            tracing::warn!(container.id = id, %error, "cannot remove the build container");
            // A system call can outlive the kill and still write to the cache mounts.
            if self.node().runtime.processes(id).is_empty() {
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        remove_dir(&self.node().payloads.task_dir(id));
    }

    async fn start(
        &self,
        command: &Command,
        output: &mpsc::Sender<Output>,
        relays: &mut Relays,
    ) -> Result<StartOutcome, CommandError> {
        let node = self.node();
        let failed = |error: &dyn std::fmt::Display| CommandError(error.to_string());

        let attachments = self.lease_addresses(command).await?;
        // Apply the network state while the container is created.
        let network_applied = (!attachments.is_empty()).then(|| {
            let standalone = self.standalone.clone();
            shoal_spawn::task(async move { standalone.require_network().await })
        });

        let memory_bytes = self.memory_limit().map_or(0, MemoryLimit::signed_bytes);
        let mut spec = container_spec(command, memory_bytes);
        if self.is_for_git_source {
            self.share_source_limits(&mut spec).await.map_err(|error| failed(&error))?;
        }
        self.standalone.pin_namespaces(&mut spec);

        let networks =
            attachments.iter().map(|attachment| (&attachment.network, attachment.address));
        let mut sandbox = Sandbox::new(hostname(command).to_owned(), networks);
        sandbox.namespaces = self.standalone.namespaces(&spec).map_err(|error| failed(&error))?;
        sandbox.files = mounts(node, command, relays).map_err(|error| failed(&error))?;

        let image = ImageConfiguration::default();
        let wanted = CreateParams {
            id: &command.id,
            name: HOSTNAME,
            spec: &spec,
            image: &image,
            image_id: "",
            labels: &spec.labels,
            sandbox: &sandbox,
            console_size: (0, 0),
        };

        let interfaces =
            self.standalone.interfaces(&attachments).await.map_err(|error| failed(&error))?;
        let attached = async {
            if let Some(network_applied) = network_applied {
                let network_applied =
                    network_applied.await.map_err(|error| StartError::Setup(error.to_string()))?;
                network_applied.map_err(|error| StartError::Setup(error.to_string()))?;
            }
            let with_input = false;
            Ok::<_, StartError>(node.runtime.attach(&command.id, with_input).await?)
        };

        let snapshot = command.snapshot().clone();
        match container::start(node, &wanted, snapshot, &interfaces, attached).await {
            Ok(started) => Ok(StartOutcome::Running(started.prepared)),
            // Report an exec failure as a shell would.
            Err(StartError::Exec { code, message }) => {
                let _ = output.send(Output::Stderr(format!("{message}\n").into_bytes())).await;
                Ok(StartOutcome::Failed(code))
            }
            Err(StartError::Setup(message)) => Err(CommandError(message)),
        }
    }

    /// Leases the addresses of the command's container.
    async fn lease_addresses(&self, command: &Command) -> Result<Vec<Attachment>, CommandError> {
        let attachments = match &command.network {
            NetworkMode::Default => {
                self.standalone.lease_address(&command.id, None, &self.stack).await
            }
            NetworkMode::Named(name) => {
                self.standalone.lease_address(&command.id, Some(name), &self.stack).await
            }
            NetworkMode::Host | NetworkMode::None | NetworkMode::Container(_) => Ok(Vec::new()),
        };
        attachments.map_err(|error| CommandError(error.to_string()))
    }

    async fn stream_output(
        &self,
        id: &str,
        // Stdin is empty, but the shim would disconnect if the writer were dropped.
        (mut reader, _writer): (ConsoleReader, ConsoleWriter),
        output: &mpsc::Sender<Output>,
    ) -> Result<i32, CommandError> {
        let failed = |error: &dyn std::fmt::Display| CommandError(error.to_string());
        let exit = loop {
            // A send fails only if the build was canceled.
            match reader.next().await.map_err(|error| failed(&error))? {
                Some(ConsoleEvent::Stdout(bytes)) => {
                    let _ = output.send(Output::Stdout(bytes)).await;
                }
                Some(ConsoleEvent::Stderr(bytes)) => {
                    let _ = output.send(Output::Stderr(bytes)).await;
                }
                Some(ConsoleEvent::Exited(exit)) => break Some(exit),
                None => {
                    let result = self.node().runtime.wait(id).await;
                    break result.map_err(|error| failed(&error))?;
                }
            }
        };

        match exit {
            Some(exit) if exit.oom_killed => Err(self.out_of_memory()),
            Some(exit) => Ok(exit.code),
            None => Err(CommandError("the command's exit status is unknown".to_owned())),
        }
    }
}

/// Outcome of starting a command.
enum StartOutcome {
    Running((ConsoleReader, ConsoleWriter)),
    /// The command was not found or is not executable. Holds the exit code.
    Failed(i32),
}

impl Runner for CommandRunner {
    fn new_id(&self) -> io::Result<String> {
        // Use the task ID format, so that leftovers are cleaned up like a task's after a crash.
        let bits = random_bits().map_err(io::Error::other)?;
        Ok(TaskId::from_random(bits).to_string())
    }

    fn supports_platform(&self, platform: &Platform) -> bool {
        *platform == Platform::host()
            || crate::host::platform().runs(platform)
            || is_emulated(platform)
    }

    fn is_isolated(&self, address: IpAddr) -> bool {
        self.node().fabric.cluster_address_filter()(address)
    }

    fn mount_points(&self) -> &'static [&'static str] {
        &shoal_runtime::MOUNT_POINTS
    }

    fn copy_memory_pool(&self) -> Option<Arc<CopyMemoryPool>> {
        self.is_for_git_source.then(|| Arc::clone(&self.source_copies))
    }

    fn git_memory_limit(&self) -> GitMemoryLimit {
        let limits = &self.node().memory_limits;
        let limit = match self.is_for_git_source {
            true => limits.helper(Helper::GitTransfer),
            false => limits.builder_git(),
        };
        GitMemoryLimit { bytes: limit.bytes, description: limit.to_string() }
    }

    fn run(&self, command: Command, output: mpsc::Sender<Output>) -> Running {
        let cancel = CancellationToken::new();
        let cancel_on_drop = cancel.clone().drop_guard();
        let work = self.clone().run_to_completion(command, output, cancel);
        let work = self.in_flight.spawn(work);
        Box::pin(async move {
            let result = work.await;
            cancel_on_drop.disarm();
            result.map_err(|error| {
                CommandError(format!("the build command failed unexpectedly: {error}"))
            })
        })
    }
}

/// Releases the host resources, the log and the addresses of a command's container.
async fn release(standalone: &StandaloneContainers, id: &str) {
    crate::task::release_run(standalone.node(), id).await;
    remove_dir(&standalone.node().log_dir(id));
    standalone.release_address(id).await;
}

fn remove_dir(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %dir.display(), %error, "cannot remove the directory");
    }
}

/// Returns whether a QEMU emulator is registered for the platform with the `F` flag, which makes it
/// usable in containers that lack the binary (binfmt_misc(5)).
fn is_emulated(platform: &Platform) -> bool {
    let name = match platform.architecture.as_str() {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        "386" => "i386",
        "ppc64le" => "ppc64le",
        other => other,
    };
    let rule = Path::new("/proc/sys/fs/binfmt_misc").join(format!("qemu-{name}"));
    let rule = fs::read_to_string(rule).unwrap_or_default();
    let flags = rule.lines().find_map(|line| line.strip_prefix("flags:"));
    platform.os == "linux"
        && rule.starts_with("enabled")
        && flags.is_some_and(|flags| flags.contains('F'))
}

/// Combines a build's limits with the node's memory limit for builds, which it cannot raise.
fn limits(mut limits: ContainerLimits, max_memory: i64) -> ContainerLimits {
    if limits.cpu_shares == 0 {
        limits.cpu_shares = CPU_SHARES;
    }
    if max_memory > 0 {
        if !(1..=max_memory).contains(&limits.memory_bytes) {
            limits.memory_bytes = max_memory;
        }
        let max_with_swap = max_memory.saturating_mul(2);
        if !(0..=max_with_swap).contains(&limits.memory_swap_bytes) {
            limits.memory_swap_bytes = max_with_swap;
        }
    }
    limits
}

fn container_spec(command: &Command, memory_bytes: i64) -> ContainerSpec {
    let mut extra_hosts = command.extra_hosts.clone();
    if matches!(command.network, NetworkMode::Host | NetworkMode::None) {
        extra_hosts.push(format!("{}={}", hostname(command), Ipv4Addr::LOCALHOST));
    }

    ContainerSpec {
        command: command.args.clone(),
        set_command: true,
        // A bare name unsets the variable, which BuildKit does not define. ENV can still set it.
        env: ["HOSTNAME".to_owned()].into_iter().chain(command.env.iter().cloned()).collect(),
        limits: Some(limits(command.limits.clone(), memory_bytes)),
        cgroup_parent: command.cgroup_parent.clone(),
        oom_score_adj: Some(OOM_SCORE_ADJ),
        working_dir: command.working_dir.clone(),
        user: command.user.clone(),
        hostname: hostname(command).to_owned(),
        network_mode: match &command.network {
            NetworkMode::Default | NetworkMode::Named(_) => String::new(),
            NetworkMode::Container(name) => format!("container:{name}"),
            NetworkMode::Host => "host".to_owned(),
            NetworkMode::None => "none".to_owned(),
        },
        // Some privileged operations fail in a user namespace even with all capabilities.
        userns_mode: if command.is_insecure { "host".to_owned() } else { String::new() },
        privileged: command.is_insecure,
        extra_hosts,
        shm_size_bytes: i64::try_from(command.shm_size).unwrap_or(i64::MAX),
        ulimits: command.ulimits.clone(),
        log: Some(LogDriver { name: "none".to_owned(), ..LogDriver::default() }),
        ..ContainerSpec::default()
    }
}

fn mounts(node: &Node, command: &Command, relays: &mut Relays) -> anyhow::Result<Vec<Mount>> {
    let mounts = command.mounts.iter().enumerate();
    mounts.map(|(number, mount)| build_mount(node, &command.id, number, mount, relays)).collect()
}

fn build_mount(
    node: &Node,
    id: &str,
    number: usize,
    mount: &CommandMount,
    relays: &mut Relays,
) -> anyhow::Result<Mount> {
    let target = Path::new(&mount.target);
    let built = match &mount.source {
        MountSource::Dir { path, is_writable } => {
            let access = if *is_writable { "rw" } else { "ro" };
            spec::mount("bind", path, target, &["rbind", "rprivate", "idmap", access])
        }
        MountSource::Layers { dirs, part, writes } => {
            let writes = writes.as_ref().map(|(upper, work)| (upper.as_path(), work.as_path()));
            spec::overlay(HOSTNAME, dirs, part, target, writes)
        }
        MountSource::Memory { size } => {
            let size_option = format!("size={size}");
            let mut options = vec!["nosuid", "nodev", "noexec", "rw"];
            // Without a size, use the kernel's default. `size=0` would mean unlimited (tmpfs(5)).
            if *size != 0 {
                options.push(size_option.as_str());
            }
            spec::mount("tmpfs", Path::new("tmpfs"), target, &options)
        }
        MountSource::File { data, mode, owner } => {
            let dir = node.payloads.task_dir(id);
            let path = write(&dir, number, data, *mode, *owner);
            let path = path.map_err(|error| anyhow!("{}: {error}", dir.display()))?;
            spec::mount("bind", &path, target, &["bind", "rprivate", "idmap", "ro"])
        }
        MountSource::Socket { to, mode, owner } => {
            let dir = node.payloads.task_dir(id);
            let socket = dir.join(format!("socket-{number}"));
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            let created = created.and_then(|()| relays.add(&socket, to, *mode, *owner));
            created.map_err(|error| anyhow!("cannot forward the ssh agent: {error}"))?;
            spec::mount("bind", &socket, target, &["bind", "rprivate", "idmap", "ro"])
        }
    };
    Ok(built?)
}

/// Writes a file to the secrets tmpfs, where it stays until the command exits.
fn write(
    dir: &Path,
    number: usize,
    data: &[u8],
    mode: u32,
    (user, group): (u32, u32),
) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let path = dir.join(format!("file-{number}"));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    file.write_all(data)?;
    chown(&path, Some(user), Some(group))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
    Ok(path)
}
