//! Runs a host program, such as restic, in a temporary container
//! (docs/internals/runtime.md#helper-containers).
//!
//! The container has the runtime's usual confinement. Its read-only root holds the named programs,
//! their libraries and the caller's mounts, so there is nothing else to execute. It inherits nothing
//! from the agent's environment, and is killed when its [`HelperProcess`] is dropped or the agent
//! exits.

mod host_files;
pub(crate) mod scratch;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use oci_spec::runtime::{LinuxCpu, LinuxResources};
use procfs_core::FromRead;
use procfs_core::process::Io;
use shoal_proto::TaskId;
use shoal_runtime::security::capability;
use shoal_runtime::spec::{self, ContainerOptions, SpecError};
use shoal_runtime::{
    AppArmor, ConsoleEvent, ConsoleReader, ConsoleWriter, CreateRequest, LogConfig, Namespace,
    Namespaces, Rootfs, RuntimeError, Seccomp, Streams,
};

use super::container::blocking;
use super::node::Node;
use super::task::release_run;
use crate::host::memory_limits::MemoryLimit;
use crate::host::random_bits;

/// Maximum number of processes and threads.
const MAX_PIDS: i64 = 4096;
/// Makes the OOM killer choose a helper rather than a workload (proc_pid_oom_score_adj(5)).
const OOM_SCORE_ADJ: i32 = 1000;
/// The kernel's default period of a CPU quota, in microseconds.
const CPU_PERIOD_MICROS: i64 = 100_000;

/// Why a helper program could not be run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelperError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

/// How a helper may use a host directory with untrusted contents. In both cases, it cannot execute
/// files, open devices or follow symlinks there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountAccess {
    Read,
    Write,
}

/// A program and everything that it may use. Has no `Debug` because `env` may hold secrets.
#[derive(Default)]
pub(crate) struct HelperCommand {
    /// The program's absolute path, both on the host and in the container.
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<String>,
    /// The absolute paths of the programs that it may execute.
    pub(crate) subprograms: Vec<PathBuf>,
    /// Read-only files as `(path in the container, contents)`. They are not written to disk.
    pub(crate) files: Vec<(&'static str, String)>,
    pub(crate) max_memory: Option<MemoryLimit>,
    /// How far the program's writable mappings may exceed `max_memory`, because it does not use
    /// all of them.
    pub(crate) unused_mapping_bytes: u64,
    /// The share of one core that the program may use, if the host supports CPU limits.
    pub(crate) max_cpu_percent: Option<u8>,
    /// The whole environment. It is not written to disk.
    pub(crate) env: Vec<(String, String)>,
    /// Bind mounts as `(host directory, path in the container, access)`.
    pub(crate) mounts: Vec<(PathBuf, PathBuf, MountAccess)>,
    /// The only capabilities that the program has.
    pub(crate) capabilities: &'static [&'static str],
    /// Whether the program gets the host's network, resolver settings and CA certificates.
    /// Otherwise it has no network.
    pub(crate) has_network: bool,
}

/// A running helper, which is killed and removed when this is dropped.
pub(crate) struct HelperProcess {
    /// The shim kills the container when these streams close.
    console: (ConsoleReader, ConsoleWriter),
    pid: u32,
    container: Container,
}

/// The work that a helper has done so far.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Activity {
    /// Bytes read and written, including those of sockets.
    pub(crate) bytes: u64,
    pub(crate) cpu: Duration,
}

/// Removes a helper's container and files on drop.
struct Container {
    node: Node,
    id: String,
}

/// Returns the host name in this node's helper containers, which no other machine has.
pub(crate) fn hostname(node: &Node) -> String {
    format!("shoal-{}", node.id)
}

impl HelperProcess {
    /// Starts `command`. Dropping the future leaves nothing behind.
    pub(crate) async fn start(node: &Node, command: HelperCommand) -> Result<Self, HelperError> {
        // With a task ID, leftovers are cleaned up like a task's after a crash.
        let id = TaskId::from_random(random_bits().map_err(io::Error::other)?).to_string();
        let container = Container { node: node.clone(), id };
        // A partly created container cannot be removed safely, so creation is never canceled.
        shoal_spawn::task(container.start(command)).await.map_err(io::Error::other)?
    }

    /// Returns a function that measures the program's activity. It returns `None` once the program
    /// has exited, or if the kernel has no I/O accounting (proc_pid_io(5)).
    pub(crate) fn meter(&self) -> impl Fn() -> Option<Activity> + use<> {
        let runtime = self.container.node.runtime.clone();
        let id = self.container.id.clone();
        let path = format!("/proc/{}/io", self.pid);
        move || {
            let counters = Io::from_file(&path).ok()?;
            let cpu = Duration::from_nanos(runtime.usage(&id).cpu);
            Some(Activity { bytes: counters.rchar + counters.wchar, cpu })
        }
    }

    /// Returns the next output. The last event is the exit status.
    pub(crate) async fn next(&mut self) -> Result<ConsoleEvent, HelperError> {
        let event = self.console.0.next().await?;
        Ok(event.ok_or_else(|| io::Error::other("the container's shim was killed"))?)
    }
}

impl Container {
    async fn start(self, mut command: HelperCommand) -> Result<HelperProcess, HelperError> {
        let node = self.node.clone();
        let id = self.id.clone();
        let create = move || {
            let secret_env = Some(write_env(&node, &id, &command.env)?);
            write_files(&node.payloads.task_dir(&id), &mut command)?;
            let max_cpu_percent = command.max_cpu_percent;
            let request = request(command, hostname(&node), &node.files_dir(&id))?;
            node.runtime.create(&id, CreateRequest { secret_env, ..request })?;
            if let Some(percent) = max_cpu_percent {
                limit_cpu(&node, &id, percent);
            }
            Ok::<_, HelperError>(())
        };
        shoal_spawn::blocking(create).await.map_err(io::Error::other)??;
        let console = self.node.runtime.attach_as_owner(&self.id).await?;
        let runtime = self.node.runtime.clone();
        let id = self.id.clone();
        let pid = blocking(move || runtime.start(&id)).await?;
        Ok(HelperProcess { console, pid, container: self })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let node = self.node.clone();
        let id = std::mem::take(&mut self.id);
        // Without a runtime, the agent is stopping, and its successor cleans up.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { release_run(&node, &id).await });
        }
    }
}

/// Builds the create request without the environment, and creates its root filesystem in `dir`.
pub(crate) fn request(
    command: HelperCommand,
    hostname: String,
    dir: &Path,
) -> Result<CreateRequest, HelperError> {
    let HelperCommand { program, args, mounts, capabilities, has_network, .. } = command;
    let mut trusted = host_files::needed_by(&program, has_network)?;
    for subprogram in &command.subprograms {
        trusted.extend(host_files::needed_by(subprogram, false)?);
    }

    // The resource limit also works on a host without the memory controller.
    let max_data =
        command.max_memory.map(|limit| limit.bytes.saturating_add(command.unused_mapping_bytes));
    let ulimit = max_data.map(|max| ("data".to_owned(), max, max));

    let trusted = trusted.iter().map(|path| spec::mount("bind", path, path, &["bind", "ro"]));
    let untrusted = mounts.iter().map(|(source, target, access)| {
        let access = if *access == MountAccess::Write { "rw" } else { "ro" };
        // The submounts in the view of a host path are already `nosymfollow`.
        let depth = if access == "ro" { "rbind" } else { "bind" };
        let options = [depth, access, "nodev", "nosuid", "noexec", "nosymfollow"];
        spec::mount("bind", source, target, &options)
    });
    let mounts = trusted.chain(untrusted).collect::<Result<_, _>>().map_err(SpecError::from)?;

    let spec = spec::build(ContainerOptions {
        args: [program.display().to_string()].into_iter().chain(args).collect(),
        cwd: "/".into(),
        hostname,
        mounts,
        read_only: true,
        no_new_privileges: true,
        no_shared_memory: true,
        pids_limit: MAX_PIDS,
        memory_limit: command.max_memory.map_or(0, MemoryLimit::signed_bytes),
        ulimits: ulimit.into_iter().collect(),
        oom_score_adj: Some(OOM_SCORE_ADJ),
        ..ContainerOptions::default()
    })?;

    let added: Vec<String> = capabilities.iter().map(|&name| name.to_owned()).collect();
    let network = if has_network { Namespace::Host } else { Namespace::Private };
    Ok(CreateRequest {
        spec,
        secret_env: None,
        held_socket: None,
        rootfs: empty_rootfs(dir)?,
        log: LogConfig::default(),
        user: String::new(),
        additional_groups: Vec::new(),
        capabilities: capability::set(&added, &["ALL".to_owned()]).map_err(io::Error::other)?,
        seccomp: Seccomp::Default,
        init: false,
        streams: Streams::default(),
        namespaces: Namespaces { network, ..Namespaces::default() },
        apparmor: AppArmor::Default,
        label: String::new(),
        cgroup_parent: String::new(),
        nested_in: None,
    })
}

/// Sets the CPU quota of a created container. In the create request, it would prevent the start on a
/// host without CPU limits.
fn limit_cpu(node: &Node, id: &str, percent: u8) {
    let mut cpu = LinuxCpu::default();
    cpu.set_quota(Some(CPU_PERIOD_MICROS / 100 * i64::from(percent)));
    let mut limits = LinuxResources::default();
    limits.set_cpu(Some(cpu));

    if let Err(error) = node.runtime.update(id, &limits) {
        tracing::debug!(%error, "the helper runs without its CPU limit");
    }
}

fn empty_rootfs(dir: &Path) -> io::Result<Rootfs> {
    let [lower, upper, work] = ["lower", "upper", "work"].map(|name| dir.join(name));
    [&lower, &upper, &work].into_iter().try_for_each(|dir| create_private_dir(dir))?;
    Ok(Rootfs::Overlay { lower: vec![lower], upper, work, is_volatile: true })
}

/// Writes the environment to the secrets tmpfs, and returns the file's path.
fn write_env(node: &Node, id: &str, env: &[(String, String)]) -> io::Result<PathBuf> {
    // A NUL byte would start another variable.
    if let Some((name, _)) = env.iter().find(|(_, value)| value.contains('\0')) {
        return Err(io::Error::other(format!("the value of {name} contains a NUL byte")));
    }
    let entries: Vec<String> =
        env.iter().map(|(name, value)| format!("{name}={value}\0")).collect();
    create_private_dir(&node.payloads.task_dir(id))?;
    let path = node.payloads.env_file(id);
    fs::write(&path, entries.concat()).map(|()| path)
}

/// Writes the command's files to `dir` on the secrets tmpfs, and adds their mounts.
fn write_files(dir: &Path, command: &mut HelperCommand) -> io::Result<()> {
    for (index, (target, contents)) in command.files.iter().enumerate() {
        let path = dir.join(format!("file-{index}"));
        fs::write(&path, contents)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400))?;
        command.mounts.push((path, target.into(), MountAccess::Read));
    }
    Ok(())
}

fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
