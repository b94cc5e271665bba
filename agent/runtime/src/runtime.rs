//! The agent's interface for managing all containers on the host.

mod create;
mod graceful_stop;
mod oom;
pub(crate) mod pause;
mod shim_client;
pub(crate) mod timed_pause;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::sys::socket::{getsockopt, sockopt};
use oci_spec::runtime::LinuxResources;
use shoal_files::reclaim;
use shoal_lock::Mutex;
use tokio::io::AsyncReadExt;

use crate::archive::{
    ActiveCopies, Archive, ArchiveProcess, ContainerFs, MountSources, StoppedFiles,
};
use crate::cgroup::{CgroupMode, Cgroups, Freezer, Group, Usage};
use crate::container_types::ContainerState;
use crate::error::RuntimeError;
use crate::exit::ExitStatus;
use crate::init_config::{IdRange, Plan, Rootfs};
use crate::rootfs::file_owner::owner;
use crate::rootfs::upperdir_lock;
use crate::rootfs::volume_populate::{VolumeFiles, populate_volumes};
use crate::security::seccomp::Program;
use crate::security::{apparmor, capability};
use crate::shim_protocol::{self, Request};
use crate::shim_spawner::{SETUP_TIMEOUT, Spawner};
use crate::spec::{self, ContainerOptions};
use crate::sys;
use shim_client::blocking;

/// Timeout for a shim to acknowledge a kill request. The processes are also killed through their
/// cgroup.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for an exiting shim to write its exit record.
const EXIT_RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Polling interval while a container's state is undetermined.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Configuration for a [`Runtime`].
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Runtime state directory, with one subdirectory per container. Located on a tmpfs, so a
    /// reboot clears it.
    pub run_dir: PathBuf,
    /// Default parent cgroup for containers, relative to the root of each hierarchy.
    pub cgroup_parent: String,
}

/// Handle to the container runtime. Clones share the same state.
#[derive(Clone)]
pub struct Runtime {
    shared: Arc<Shared>,
}

struct Shared {
    config: RuntimeConfig,
    spawner: Spawner,
    cgroups: Cgroups,
    last_capability: u32,
    /// Cache of compiled default seccomp filters, keyed by capability set.
    filters: Mutex<Vec<(u64, Option<Program>)>>,
    copies: ActiveCopies,
}

impl Runtime {
    /// Opens the runtime on its run directory, leaving existing containers untouched.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be created or the host has no cgroups.
    pub fn open(config: RuntimeConfig) -> Result<Self, RuntimeError> {
        if apparmor::is_enabled() {
            // Load the default profile in the background, before the first container needs it.
            thread::spawn(apparmor::is_default_loaded);
        }

        let dir = &config.run_dir;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(RuntimeError::io("create", dir))?;

        let shared = Shared {
            spawner: Spawner::new()?,
            cgroups: Cgroups::detect(&config.cgroup_parent)?,
            last_capability: capability::last(),
            filters: Mutex::default(),
            copies: ActiveCopies::default(),
            config,
        };
        shared.cgroups.adopt_reservations()?;
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns the host's cgroup mode (v1, v2 or hybrid).
    #[must_use]
    pub fn cgroup_mode(&self) -> CgroupMode {
        self.shared.cgroups.mode()
    }

    /// Returns the path of the copy of this binary that shims run from, for starting other
    /// processes that outlive the agent. The path is valid for the lifetime of the runtime.
    #[must_use]
    pub fn binary_path(&self) -> PathBuf {
        self.shared.spawner.binary().path()
    }

    fn dir(&self, id: &str) -> PathBuf {
        self.shared.config.run_dir.join(id)
    }

    /// Returns the container's cgroup.
    fn group(&self, id: &str) -> Group {
        let outer = fs::read_to_string(outer_file(&self.dir(id))).unwrap_or_default();
        if !outer.is_empty() {
            return self.group(&outer).nested(id);
        }

        // The file does not exist if the container uses the default parent.
        let parent = fs::read_to_string(parent_file(&self.dir(id))).unwrap_or_default();
        self.shared.cgroups.group(id, &parent)
    }

    pub(crate) fn freezer(&self, id: &str) -> Result<Freezer, RuntimeError> {
        let message = "this host has no cgroup freezer: containers cannot be paused";
        let file = self.group(id).freezer_file();
        let file = file.ok_or_else(|| RuntimeError::Invalid(message.to_owned()))?;
        Ok(Freezer { file, dir: self.dir(id) })
    }

    /// Starts a created container. Returns the host PID of its init process, which may differ from
    /// the process that set up the container.
    ///
    /// # Errors
    ///
    /// Returns [`RuntimeError::Exec`] if the command cannot be executed. The container has exited
    /// in that case.
    pub fn start(&self, id: &str) -> Result<u32, RuntimeError> {
        match self.request(id, Request::Start, &[])? {
            (shim_protocol::OK, pid) => pid
                .parse()
                .map_err(|_| RuntimeError::Setup(format!("shim returned an invalid PID: {pid}"))),
            (shim_protocol::FAILED, message) => Err(RuntimeError::Setup(message)),
            (code, message) => Err(RuntimeError::Exec { code: code.into(), message }),
        }
    }

    /// Sends a signal to the container's init process.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or has exited.
    pub fn signal(&self, id: &str, signal: i32) -> Result<(), RuntimeError> {
        let number = u8::try_from(signal)
            .map_err(|_| RuntimeError::Invalid(format!("invalid signal: {signal}")))?;
        if signal == libc::SIGKILL {
            self.record_sigkill(id);
        }
        match self.request(id, Request::Signal, &[number])? {
            (shim_protocol::OK, _) => Ok(()),
            (_, message) => Err(RuntimeError::Setup(message)),
        }
    }

    /// Returns the container's ID mapping, or `None` if it has no user namespace or does not exist.
    #[must_use]
    pub fn id_mapping(&self, id: &str) -> Option<IdRange> {
        self.check_exists(id).ok()?;
        Plan::read(&self.dir(id)).ok()?.ids
    }

    /// Returns the host PIDs of the container's processes.
    #[must_use]
    pub fn processes(&self, id: &str) -> Vec<i32> {
        self.group(id).processes().iter().map(|pid| pid.as_raw()).collect()
    }

    /// Returns the container's resource usage.
    #[must_use]
    pub fn usage(&self, id: &str) -> Usage {
        self.group(id).usage()
    }

    /// Updates the container's resource limits. Unset limits are left unchanged.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects a limit. That limit and the remaining limits are not
    /// applied. A nested container has no limits to update.
    pub fn update(&self, id: &str, limits: &LinuxResources) -> Result<(), RuntimeError> {
        self.check_exists(id)?;
        if outer_file(&self.dir(id)).exists() {
            let state = "subject to the limits of another container; update that container";
            return Err(RuntimeError::State { id: id.to_owned(), state });
        }
        self.group(id).update(limits)
    }

    /// Populates volumes with the image's content at their mount points, before the container
    /// starts. `remove` must safely delete a directory tree that containers may have modified.
    ///
    /// # Errors
    ///
    /// Returns an error if copying fails. The affected volume is left unchanged.
    pub fn populate_volumes(
        &self,
        rootfs: &Rootfs,
        volumes: &[VolumeFiles],
        remove: fn(&Path) -> io::Result<()>,
    ) -> Result<(), RuntimeError> {
        self.drain_copies(upperdir_lock::upper_dir(rootfs))?;
        populate_volumes(rootfs, volumes, &self.shared.config.run_dir, remove)
            .map_err(RuntimeError::Prepare)
    }

    /// Resolves `user[:group]` to a UID and GID in the rootfs of a container that has not started.
    ///
    /// # Errors
    ///
    /// Returns an error if the user or group does not exist in the rootfs.
    pub fn resolve_user(&self, rootfs: &Rootfs, user: &str) -> Result<(u32, u32), RuntimeError> {
        self.drain_copies(upperdir_lock::upper_dir(rootfs))?;
        owner(rootfs, user, &self.shared.config.run_dir).map_err(RuntimeError::Prepare)
    }

    /// Cancels archive processes that are copying the container's files, because they keep its
    /// mounts in use.
    ///
    /// # Errors
    ///
    /// Returns an error if the container's writable layer does not exist.
    pub fn cancel_copies(&self, rootfs: &Rootfs) -> Result<(), RuntimeError> {
        let layer = upperdir_lock::upper_dir(rootfs);
        self.shared.copies.terminate(layer).map_err(RuntimeError::io("find", layer))
    }

    /// Gives active copies ten seconds to finish before `layer` is mounted for a new container.
    fn drain_copies(&self, layer: &Path) -> Result<(), RuntimeError> {
        self.shared.copies.wait_until_free(layer).map_err(RuntimeError::io("lock", layer))
    }

    /// Starts a process that packs or unpacks a container's files. Uses the container's own mounts
    /// if it is running or starting. Otherwise calls `stopped` to locate the files.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be started, waiting for the layer lock times out, or
    /// `stopped` fails.
    pub async fn archive<E: std::fmt::Display>(
        &self,
        id: &str,
        rootfs: &Rootfs,
        stopped: impl FnOnce() -> Result<StoppedFiles, E>,
        archive: &Archive,
        origins: &MountSources,
    ) -> Result<ArchiveProcess, RuntimeError> {
        // A pause would not stop the process that unpacks.
        if matches!(archive, Archive::Unpack { .. }) {
            self.wait_for_brief_holds(id).await?;
        }

        let system = |what: &'static str| move |source| RuntimeError::System { what, source };
        let layer = upperdir_lock::upper_dir(rootfs);

        let deadline = Instant::now() + SETUP_TIMEOUT;
        // Wait until either the container has its files mounted, or its layer is free to mount.
        let (running, claim) = loop {
            let runtime = self.clone();
            let name = id.to_owned();
            let found = blocking(move || Ok(runtime.mounted_files(&name))).await?;
            if found.is_some() {
                break (found, None);
            }

            match upperdir_lock::claim(layer, Duration::ZERO) {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
                claim => break (None, Some(claim.map_err(RuntimeError::io("lock", layer))?)),
            }
            if Instant::now() >= deadline {
                let state = "busy with another copy; try again when it has finished";
                return Err(RuntimeError::State { id: id.to_owned(), state });
            }
            // The container is starting or stopping, or another copy is in progress.
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let files = match running {
            Some(files) => files,
            None => {
                let files = stopped().map_err(|error| RuntimeError::Invalid(error.to_string()))?;
                ContainerFs::Stopped(files, self.shared.config.run_dir.clone())
            }
        };

        let program = self.shared.spawner.binary().path();
        let layer = (layer, claim);
        let started =
            ArchiveProcess::start(&program, &files, layer, archive, origins, &self.shared.copies);
        started.await.map_err(system("start the archive process"))
    }

    /// Returns the mounted files of a created or running container.
    fn mounted_files(&self, id: &str) -> Option<ContainerFs> {
        let pid = || match self.state(id) {
            Ok(ContainerState::Created { pid } | ContainerState::Running { pid, .. }) => Some(pid),
            _ => None,
        };
        let first = pid()?;
        // Check the PID again to guard against PID reuse.
        ContainerFs::running(first, &self.dir(id)).filter(|_| pid() == Some(first))
    }

    /// Kills all processes in the container's cgroup, and its init process even if it has left the
    /// cgroup. Killing init terminates the whole PID namespace. A hung shim would never report the
    /// exit, so it is killed too.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or a process cannot be killed.
    pub fn kill_all(&self, id: &str) -> Result<(), RuntimeError> {
        self.check_exists(id)?;
        self.record_sigkill(id);
        self.kill_processes(id)
    }

    /// Kills the container's processes. Succeeds even if a waiter removes the container
    /// concurrently.
    fn kill_processes(&self, id: &str) -> Result<(), RuntimeError> {
        // Do both concurrently: a process in the cgroup may be blocking the shim or holding a lock
        // on the cgroup directory.
        thread::scope(|scope| {
            let init_killer = thread::Builder::new().spawn_scoped(scope, || self.kill_init(id));
            let cgroup_result =
                self.group(id).kill().map_err(RuntimeError::io("kill", &self.dir(id)));

            // If the thread could not be started or has panicked, kill init from this thread.
            let init_result = init_killer.ok().and_then(|thread| thread.join().ok());
            init_result.unwrap_or_else(|| self.kill_init(id)).and(cgroup_result)
        })
    }

    /// Finishes killing paused containers whose processes all have SIGKILL pending. This happens
    /// when they share the PID namespace of a container that is exiting. The cgroup v1 freezer
    /// delays SIGKILL, and the namespace's init cannot exit before they do (pid_namespaces(7)).
    pub fn release_killed(&self) {
        for id in self.list().unwrap_or_default() {
            let group = self.group(&id);
            if self.is_paused(&id)
                && group.processes().iter().all(|pid| has_pending_sigkill(pid.as_raw()))
            {
                // Any problem is reported when that container is stopped.
                let _ = group.kill();
            }
        }
    }

    /// Sends SIGKILL to the init process through the shim.
    fn kill_init(&self, id: &str) -> Result<(), RuntimeError> {
        let number = [libc::SIGKILL as u8];
        match self.request_with_timeout(id, Request::Signal, &number, Some(KILL_TIMEOUT)) {
            Err(RuntimeError::Shim { source, .. }) if is_timeout(&source) => self.kill_shim(id),
            // A shim that is gone is no error, because the caller also kills the cgroup.
            Ok(_) | Err(RuntimeError::Shim { .. } | RuntimeError::Missing(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Kills a container's shim. The PID comes from the shim's socket and is valid while the socket
    /// has a listener (unix(7), "SO_PEERCRED").
    fn kill_shim(&self, id: &str) {
        let kill = || {
            let connection = shim_protocol::connect(&self.dir(id))?;
            let shim = getsockopt(&connection, sockopt::PeerCredentials)?.pid();
            sys::Process::find(shim)?.signal(libc::SIGKILL)
        };
        match kill() {
            Ok(()) => tracing::warn!(container.id = id, "killed unresponsive shim"),
            Err(error) => {
                tracing::warn!(container.id = id, %error, "cannot kill unresponsive shim")
            }
        }
    }

    /// Lets the container's exit be reported before its rootfs is unmounted, which syncs the whole
    /// filesystem of the writable layer. Unsynced writes to the layer and to volumes may then be lost
    /// in a power failure after the exit. The next mount of the layer still waits for the unmount.
    pub fn defer_unmount(&self, id: &str) {
        if is_safe_name(id) {
            // Without the file, the exit is merely reported later.
            let _ = fs::File::create(self.dir(id).join(crate::shim::DEFER_UNMOUNT));
        }
    }

    /// Returns whether the container exists, in any state.
    #[must_use]
    pub fn exists(&self, id: &str) -> bool {
        self.check_exists(id).is_ok()
    }

    /// Returns whether the container's shim has received SIGTERM, which init sends to all remaining
    /// processes at a shutdown. The record survives a soft reboot.
    #[must_use]
    pub fn was_terminated(&self, id: &str) -> bool {
        self.exists(id) && ExitStatus::terminated_path(&self.dir(id)).exists()
    }

    /// Returns the container's current state.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist or its state cannot be determined within 30
    /// seconds. After a timeout, the container may still be running.
    pub fn state(&self, id: &str) -> Result<ContainerState, RuntimeError> {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        loop {
            match self.query_state(id) {
                Err(RuntimeError::Shim { id, source }) => match self.state_without_shim(&id) {
                    Some(state) => return Ok(state),
                    None if Instant::now() >= deadline => {
                        return Err(RuntimeError::Shim { id, source });
                    }
                    None => thread::sleep(POLL_INTERVAL),
                },
                known => return known,
            }
        }
    }

    /// Asks the shim for the state. It replies `PID STARTED`, where `STARTED` is 0 before the
    /// start.
    fn query_state(&self, id: &str) -> Result<ContainerState, RuntimeError> {
        match self.request(id, Request::State, &[])? {
            (shim_protocol::OK, text) => {
                let mut fields = text.split(' ').map(|field| field.parse::<u64>().unwrap_or(0));
                let pid = fields.next().unwrap_or(0) as u32;
                Ok(match fields.next() {
                    Some(nanos @ 1..) => ContainerState::Running {
                        pid,
                        started_at: UNIX_EPOCH + Duration::from_nanos(nanos),
                    },
                    _ => ContainerState::Created { pid },
                })
            }
            (_, message) => Err(RuntimeError::Setup(message)),
        }
    }

    /// Determines the state of a container whose shim did not respond. Returns `None` if the shim
    /// may still be alive: a failed connection alone does not mean that the container has exited.
    fn state_without_shim(&self, id: &str) -> Option<ContainerState> {
        let recorded = || {
            let record = fs::read_to_string(ExitStatus::path(&self.dir(id))).ok()?;
            ExitStatus::decode(&record).map(ContainerState::Exited)
        };
        if let Some(state) = recorded() {
            return Some(state);
        }

        match shim_protocol::connect(&self.dir(id)).map_err(|error| error.kind()) {
            // The shim has exited.
            Err(io::ErrorKind::ConnectionRefused) => {}
            // The shim never created its socket.
            Err(io::ErrorKind::NotFound) => return Some(ContainerState::Dead),
            _ => return None,
        }

        // The processes usually die with the shim. However, an execve that is setuid or changes the
        // AppArmor or SELinux label clears the parent-death signal. Kill any survivors, because the
        // caller will start a replacement.
        if let Err(error) = self.group(id).kill() {
            tracing::warn!(container.id = id, %error, "cannot kill processes left behind by a dead shim");
        }
        // The shim may have exited cleanly since the first check.
        recorded().or(Some(ContainerState::Dead))
    }

    /// Waits for the container to exit. Returns `None` if no exit status was recorded.
    ///
    /// # Errors
    ///
    /// Returns an error if the container does not exist.
    pub async fn wait(&self, id: &str) -> Result<Option<ExitStatus>, RuntimeError> {
        loop {
            if let Ok(record) = self.wait_for_exit_record(id).await
                && let Some(exit) = ExitStatus::decode(&record)
            {
                return Ok(Some(exit));
            }
            self.check_exists(id)?;
            let runtime = self.clone();
            let name = id.to_owned();
            match blocking(move || Ok(runtime.state_without_shim(&name))).await? {
                Some(ContainerState::Exited(exit)) => return Ok(Some(exit)),
                Some(_) => return Ok(None),
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn wait_for_exit_record(&self, id: &str) -> io::Result<String> {
        let dir = self.dir(id);
        let send_request = move || {
            let mut stream = shim_protocol::connect(&dir)?;
            io::Write::write_all(&mut stream, &shim_protocol::frame(Request::Wait.byte(), &[]))?;
            stream.set_nonblocking(true).map(|()| stream)
        };
        // Connecting blocks if the shim is hung.
        let stream = tokio::task::spawn_blocking(send_request).await??;
        let mut stream = tokio::net::UnixStream::from_std(stream)?;
        let mut head = [0; 5];
        stream.read_exact(&mut head).await?;
        let mut record = vec![0; shim_protocol::payload_length(head)?];
        stream.read_exact(&mut record).await?;
        Ok(String::from_utf8_lossy(&record).into_owned())
    }

    fn check_exists(&self, id: &str) -> Result<(), RuntimeError> {
        if is_safe_name(id) && self.dir(id).is_dir() {
            return Ok(());
        }
        Err(RuntimeError::Missing(id.to_owned()))
    }

    /// Kills the container if it is running and removes all its state except the log. Succeeds if
    /// the container does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the processes cannot be killed or the state cannot be removed.
    pub fn delete(&self, id: &str) -> Result<(), RuntimeError> {
        match self.check_exists(id) {
            // A container lost in a reboot or crash may have left a cgroup behind.
            Err(RuntimeError::Missing(_)) if is_safe_name(id) => {
                return self.group(id).delete();
            }
            other => other?,
        }
        // After an exit, removing the cgroup kills any process that is left.
        if !ExitStatus::path(&self.dir(id)).exists() {
            self.kill_processes(id)?;
        }
        self.wait_for_shim(id);
        self.remove_state(id)
    }

    /// Waits for the shim to exit after its init process. Kills the shim on timeout.
    fn wait_for_shim(&self, id: &str) {
        let wait = || {
            let mut stream = shim_protocol::connect(&self.dir(id))?;
            stream.set_read_timeout(Some(SETUP_TIMEOUT))?;
            io::Write::write_all(&mut stream, &shim_protocol::frame(Request::Wait.byte(), &[]))?;
            shim_protocol::read_frame(&mut stream).map(drop)
        };
        // A refused or closed connection means that the shim has already exited.
        if wait().is_err_and(|error| is_timeout(&error)) {
            self.kill_shim(id);
        }
    }

    /// Removes the container's cgroup and its directory. Attempts both even if the first fails.
    fn remove_state(&self, id: &str) -> Result<(), RuntimeError> {
        let dir = self.dir(id);
        let cgroup_removed = self.group(id).delete();

        let deadline = Instant::now() + EXIT_RECORD_TIMEOUT;
        let dir_removed = loop {
            match reclaim::dir(&dir, || fs::remove_dir_all(&dir)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => break Ok(()),
                // The shim may still be writing its exit record.
                Err(error)
                    if error.kind() == io::ErrorKind::DirectoryNotEmpty
                        && Instant::now() < deadline =>
                {
                    thread::sleep(Duration::from_millis(5));
                }
                other => break other.map_err(RuntimeError::io("remove", &dir)),
            }
        };
        cgroup_removed.and(dir_removed)
    }

    /// Lists the IDs of all containers in any state, including those with only a leftover cgroup.
    ///
    /// # Errors
    ///
    /// Returns an error if the run directory cannot be read.
    pub fn list(&self) -> Result<Vec<String>, RuntimeError> {
        let dir = &self.shared.config.run_dir;
        let read = fs::read_dir(dir).map_err(RuntimeError::io("read", dir))?;
        let names = read.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut names: Vec<String> = names.chain(self.shared.cgroups.names()).collect();
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Creates or updates the cgroup `name`, whose containers together may use `memory_bytes` and
    /// `pids` processes. Returns the `cgroup_parent` for those containers.
    ///
    /// # Errors
    ///
    /// Returns an error if the cgroup cannot be created or limited.
    pub fn shared_cgroup(
        &self,
        name: &str,
        memory_bytes: i64,
        pids: i64,
    ) -> Result<String, RuntimeError> {
        let options = ContainerOptions {
            memory_limit: memory_bytes,
            pids_limit: pids,
            ..ContainerOptions::default()
        };
        let limits = spec::resources(&options);
        let limits = limits.map_err(|error| RuntimeError::Invalid(error.to_string()))?;
        self.shared.cgroups.create_shared(name, &limits)
    }

    /// Removes the parent cgroup if no containers remain.
    pub fn close(&self) {
        self.shared.cgroups.remove_parent();
    }
}

/// Returns whether the process has a pending SIGKILL (proc_pid_status(5)).
fn has_pending_sigkill(pid: i32) -> bool {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
    let pending = pending.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // Bit 0 of the mask stands for signal 1.
    pending.is_some_and(|mask| mask & (1 << (libc::SIGKILL - 1)) != 0)
}

/// Returns whether `error` is a socket timeout (socket(7), "SO_RCVTIMEO").
fn is_timeout(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Returns the path of the file that records a container's non-default parent cgroup.
fn parent_file(dir: &Path) -> PathBuf {
    dir.join("cgroup-parent")
}

/// Returns the path of the file with the ID of the container in which a container is nested.
fn outer_file(dir: &Path) -> PathBuf {
    dir.join("nested-in")
}

/// Returns whether `id` is a single path component that cannot escape its parent directory.
fn is_safe_name(id: &str) -> bool {
    !id.is_empty() && !id.contains(['/', '\0']) && !id.starts_with('.')
}
