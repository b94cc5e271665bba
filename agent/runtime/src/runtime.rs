//! The agent's handle on all containers of the host's.

mod create;
mod shim_client;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use nix::sys::socket::{getsockopt, sockopt};
use oci_spec::runtime::LinuxResources;
use tokio::io::AsyncReadExt;

use crate::archive::{Archive, ArchiveProcess, Copies, Files, Origins, StoppedFiles};
use crate::cgroup::{CgroupMode, Cgroups, Group, Usage};
use crate::error::RuntimeError;
use crate::exit::ExitStatus;
use crate::init_config::{IdRange, Plan, Rootfs};
use crate::request::ContainerState;
use crate::rootfs::file_owner::owner;
use crate::rootfs::upperdir_lock;
use crate::rootfs::volume_populate::{VolumeFiles, fill};
use crate::security::seccomp::Program;
use crate::security::{apparmor, capability};
use crate::shim_protocol::{self, Request};
use crate::shim_spawner::{PATIENCE, Spawner};
use crate::sys;
use shim_client::blocking;

/// For a shim to take a signal on. What it is asked to kill is killed without it as well.
const KILL_PATIENCE: Duration = Duration::from_secs(10);

/// For a shim that ends by itself to write its exit record.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Between two looks at a container that nobody can tell about yet.
const PAUSE: Duration = Duration::from_millis(20);

/// Where the runtime keeps things.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// A folder for each container below it; on a tmpfs, gone after a reboot.
    pub run_dir: PathBuf,
    /// The cgroup that all containers' groups are in, from each hierarchy's root.
    pub cgroup_parent: String,
}

/// A handle; clones share it.
#[derive(Clone)]
pub struct Runtime {
    shared: Arc<Shared>,
}

struct Shared {
    config: RuntimeConfig,
    spawner: Arc<Spawner>,
    cgroups: Cgroups,
    last_capability: u32,
    /// The default filter for each set of capabilities asked for so far.
    filters: Mutex<Vec<(u64, Option<Program>)>>,
    copies: Copies,
}

impl Runtime {
    /// Takes the run folder over; containers in it are as they were.
    ///
    /// # Errors
    /// The folder can't be made, or the host has no cgroups.
    pub fn open(config: RuntimeConfig) -> Result<Self, RuntimeError> {
        if apparmor::is_enabled() {
            thread::spawn(apparmor::is_default_loaded);
        }
        if crate::launch::mount_lock::allows_none() {
            tracing::warn!(
                "this host allows no user namespaces (user.max_user_namespaces), so containers' mounts are not \
                 locked: on older kernels two containers with a common volume can become the host's root"
            );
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
            copies: Copies::default(),
            config,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Which cgroup hierarchies the host has.
    #[must_use]
    pub fn cgroup_mode(&self) -> CgroupMode {
        self.shared.cgroups.mode()
    }

    /// The copy of this program that shims are started from, for what else outlives the agent. It is there as long
    /// as the runtime.
    #[must_use]
    pub fn program(&self) -> PathBuf {
        self.shared.spawner.binary().path()
    }

    fn dir(&self, id: &str) -> PathBuf {
        self.shared.config.run_dir.join(id)
    }

    /// The container's control group.
    fn group(&self, id: &str) -> Group {
        // It has none where it is in the agent's.
        let parent = fs::read_to_string(parent_file(&self.dir(id))).unwrap_or_default();
        self.shared.cgroups.group(id, &parent)
    }

    /// Lets a container that was created run its command; returns the host's number of its first process, which may
    /// be another than that which set the container up.
    ///
    /// # Errors
    /// [`RuntimeError::Exec`] when the command can't be executed; the container has ended then.
    pub fn start(&self, id: &str) -> Result<u32, RuntimeError> {
        match self.request(id, Request::Start, &[])? {
            (shim_protocol::OK, pid) => {
                pid.parse().map_err(|_| RuntimeError::Setup(format!("it runs as process {pid}")))
            }
            (shim_protocol::FAILED, message) => Err(RuntimeError::Setup(message)),
            (code, message) => Err(RuntimeError::Exec { code: code.into(), message }),
        }
    }

    /// Sends a signal to the container's first process.
    ///
    /// # Errors
    /// The container is not there or has ended.
    pub fn signal(&self, id: &str, signal: i32) -> Result<(), RuntimeError> {
        let number = u8::try_from(signal)
            .map_err(|_| RuntimeError::Invalid(format!("{signal} is no signal")))?;
        match self.request(id, Request::Signal, &[number])? {
            (shim_protocol::OK, _) => Ok(()),
            (_, message) => Err(RuntimeError::Setup(message)),
        }
    }

    /// Stops all its processes where they are, and blocks until they stand still; or lets them go on.
    ///
    /// # Errors
    /// The host can't, one does not stand still in time, or the container is not there.
    pub fn pause(&self, id: &str, paused: bool) -> Result<(), RuntimeError> {
        self.check_exists(id)?;
        self.group(id).freeze(paused)
    }

    /// Whether its processes are stopped by [`Self::pause`].
    #[must_use]
    pub fn is_paused(&self, id: &str) -> bool {
        self.group(id).is_frozen()
    }

    /// The host's ids that its users are mapped to; none: they are the host's, or it is not there.
    #[must_use]
    pub fn users(&self, id: &str) -> Option<IdRange> {
        self.check_exists(id).ok()?;
        Plan::read(&self.dir(id)).ok()?.ids
    }

    /// The host's numbers of its processes.
    #[must_use]
    pub fn processes(&self, id: &str) -> Vec<i32> {
        self.group(id).processes().iter().map(|pid| pid.as_raw()).collect()
    }

    /// What it uses.
    #[must_use]
    pub fn usage(&self, id: &str) -> Usage {
        self.group(id).usage()
    }

    /// Changes its limits; what is not given stays.
    ///
    /// # Errors
    /// The kernel refuses one: it and what comes after it stay as they were.
    pub fn update(&self, id: &str, limits: &LinuxResources) -> Result<(), RuntimeError> {
        self.check_exists(id)?;
        self.group(id).update(limits)
    }

    /// Gives a container's volumes what its image has at their places, as is said of each. For one that does
    /// not run yet. `remove` takes away a tree that containers may have changed.
    ///
    /// # Errors
    /// What can't be copied; the volume is as it was before.
    pub fn fill_volumes(
        &self,
        rootfs: &Rootfs,
        volumes: &[VolumeFiles],
        remove: fn(&Path) -> io::Result<()>,
    ) -> Result<(), RuntimeError> {
        self.make_way(upperdir_lock::of(rootfs))?;
        fill(rootfs, volumes, &self.shared.config.run_dir, remove).map_err(RuntimeError::Setup)
    }

    /// The user and group that `user[:group]` means to a container that does not run yet.
    ///
    /// # Errors
    /// Its files know no such user or group.
    pub fn owner(&self, rootfs: &Rootfs, user: &str) -> Result<(u32, u32), RuntimeError> {
        self.make_way(upperdir_lock::of(rootfs))?;
        owner(rootfs, user, &self.shared.config.run_dir).map_err(RuntimeError::Setup)
    }

    /// Tells those to end who pack or unpack a container's files: they have its mounts too.
    ///
    /// # Errors
    /// Its layer is not there.
    pub fn end_copies(&self, rootfs: &Rootfs) -> Result<(), RuntimeError> {
        let layer = upperdir_lock::of(rootfs);
        self.shared.copies.end(layer).map_err(RuntimeError::io("find", layer))
    }

    /// Before a new container's files are mounted: those who copy them have ten seconds more.
    fn make_way(&self, layer: &Path) -> Result<(), RuntimeError> {
        self.shared.copies.make_way(layer).map_err(RuntimeError::io("lock", layer))
    }

    /// Starts a process that packs or unpacks a container's files: those that it sees when it is there, also
    /// when it is just being started. `stopped` is asked for those of one that is not.
    ///
    /// # Errors
    /// The process can't be started, others have the files mounted for long, or what `stopped` says.
    pub async fn archive(
        &self,
        id: &str,
        rootfs: &Rootfs,
        stopped: impl FnOnce() -> Result<StoppedFiles, String>,
        archive: &Archive,
        origins: &Origins,
    ) -> Result<ArchiveProcess, RuntimeError> {
        let system = |what: &'static str| move |source| RuntimeError::System { what, source };
        let layer = upperdir_lock::of(rootfs);
        let deadline = Instant::now() + PATIENCE;
        let (running, claim) = loop {
            let (this, name) = (self.clone(), id.to_owned());
            let found = blocking(move || Ok(this.files_in_view(&name))).await?;
            if found.is_some() {
                break (found, None);
            }
            match upperdir_lock::claim(layer, Duration::ZERO) {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
                claim => break (None, Some(claim.map_err(RuntimeError::io("lock", layer))?)),
            }
            if Instant::now() >= deadline {
                let state = "being copied already; try again when that has ended";
                return Err(RuntimeError::State { id: id.to_owned(), state });
            }
            // It is on its way up or down, or somebody copies.
            tokio::time::sleep(PAUSE).await;
        };
        let files = match running {
            Some(files) => files,
            None => {
                let files = stopped().map_err(RuntimeError::Invalid)?;
                Files::Stopped(files, self.shared.config.run_dir.clone())
            }
        };
        let program = self.shared.spawner.binary().path();
        let layer = (layer, claim);
        let started =
            ArchiveProcess::start(&program, &files, layer, archive, origins, &self.shared.copies);
        started.await.map_err(system("start a process for the container's files"))
    }

    /// A container's files as it has them mounted, from the end of its set-up on.
    fn files_in_view(&self, id: &str) -> Option<Files> {
        let pid = || match self.state(id) {
            Ok(ContainerState::Created { pid } | ContainerState::Running { pid, .. }) => Some(pid),
            _ => None,
        };
        let first = pid()?;
        // Still the same: what was looked at was its.
        Files::of(first, &self.dir(id)).filter(|_| pid() == Some(first))
    }

    /// Kills everything in the container: all that is in its cgroup, and its first process wherever that is,
    /// which takes the whole pid namespace along. A shim that hangs would tell nobody of the
    /// end, and is killed too.
    ///
    /// # Errors
    /// There is no such container, or a process can't be killed.
    pub fn kill_all(&self, id: &str) -> Result<(), RuntimeError> {
        self.check_exists(id)?;
        self.kill_processes(id)
    }

    /// Who waits for the container's end may have removed it before this is through: that is no failure.
    fn kill_processes(&self, id: &str) -> Result<(), RuntimeError> {
        // Both at once: one in the group may be what the shim waits for, or keep the group's folder locked.
        thread::scope(|scope| {
            let first = thread::Builder::new().spawn_scoped(scope, || self.kill_first(id));
            let killed = self.group(id).kill().map_err(RuntimeError::io("kill", &self.dir(id)));
            let first = first.ok().and_then(|first| first.join().ok());
            first.unwrap_or_else(|| self.kill_first(id)).and(killed)
        })
    }

    /// Lets those die that are paused and have been killed with the PID namespace of another, which waits for them
    /// (pid_namespaces(7)). The v1 freezer holds back even SIGKILL.
    pub fn release_killed(&self) {
        for id in self.list().unwrap_or_default() {
            let group = self.group(&id);
            if group.is_frozen() && group.processes().iter().all(|pid| is_killed(pid.as_raw())) {
                // Its own end tells of what is wrong.
                let _ = group.kill();
            }
        }
    }

    /// Has the shim kill the first process.
    fn kill_first(&self, id: &str) -> Result<(), RuntimeError> {
        let number = [libc::SIGKILL as u8];
        match self.request_within(id, Request::Signal, &number, Some(KILL_PATIENCE)) {
            Err(RuntimeError::Shim { source, .. }) if is_late(&source) => self.end_shim(id),
            Ok(_) | Err(RuntimeError::Shim { .. } | RuntimeError::Missing(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Kills a container's shim, by the socket that it listens on: as long as somebody does, the number is its
    /// (unix(7), "SO_PEERCRED").
    fn end_shim(&self, id: &str) {
        let end = || {
            let connection = shim_protocol::connect(&self.dir(id))?;
            let shim = getsockopt(&connection, sockopt::PeerCredentials)?.pid();
            sys::Process::find(shim)?.signal(libc::SIGKILL)
        };
        match end() {
            Ok(()) => tracing::warn!(container.id = id, "its shim hangs, and was killed"),
            Err(error) => tracing::warn!(container.id = id, %error, "its shim hangs"),
        }
    }

    /// Whether there is anything of a run, in whatever state.
    #[must_use]
    pub fn exists(&self, id: &str) -> bool {
        self.check_exists(id).is_ok()
    }

    /// What the container does now.
    ///
    /// # Errors
    /// There is no such container, or nobody can say for half a minute: it is not known to have ended then.
    pub fn state(&self, id: &str) -> Result<ContainerState, RuntimeError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.ask_state(id) {
                Err(RuntimeError::Shim { id, source }) => match self.fate(&id) {
                    Some(state) => return Ok(state),
                    None if Instant::now() >= deadline => {
                        return Err(RuntimeError::Shim { id, source });
                    }
                    None => thread::sleep(PAUSE),
                },
                known => return known,
            }
        }
    }

    fn ask_state(&self, id: &str) -> Result<ContainerState, RuntimeError> {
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

    /// What has become of one whose shim has not answered. None when the shim is there still: a connection
    /// that was cut, or could not be made, says nothing of the container.
    fn fate(&self, id: &str) -> Option<ContainerState> {
        let recorded = || {
            let record = fs::read_to_string(ExitStatus::path(&self.dir(id))).ok()?;
            ExitStatus::decode(&record).map(ContainerState::Exited)
        };
        if let Some(state) = recorded() {
            return Some(state);
        }
        match shim_protocol::connect(&self.dir(id)).map_err(|error| error.kind()) {
            // Nobody listens any more.
            Err(io::ErrorKind::ConnectionRefused) => {}
            // Nobody ever has.
            Err(io::ErrorKind::NotFound) => return Some(ContainerState::Dead),
            _ => return None,
        }
        // Mostly its processes went with the shim. But an exec that changes the label of AppArmor or SELinux, or
        // is set-uid, makes the kernel forget to tell them; and whoever hears that it is dead starts another.
        if let Err(error) = self.group(id).kill() {
            tracing::warn!(container.id = id, %error, "can't kill what a lost shim has left");
        }
        // The shim may have ended in order since the first look.
        recorded().or(Some(ContainerState::Dead))
    }

    /// Waits until the container has ended; none when there is no record of how.
    ///
    /// # Errors
    /// There is no such container.
    pub async fn wait(&self, id: &str) -> Result<Option<ExitStatus>, RuntimeError> {
        loop {
            if let Ok(record) = self.hear_of_end(id).await
                && let Some(exit) = ExitStatus::decode(&record)
            {
                return Ok(Some(exit));
            }
            self.check_exists(id)?;
            let (this, name) = (self.clone(), id.to_owned());
            match blocking(move || Ok(this.fate(&name))).await? {
                Some(ContainerState::Exited(exit)) => return Ok(Some(exit)),
                Some(_) => return Ok(None),
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    async fn hear_of_end(&self, id: &str) -> io::Result<String> {
        let dir = self.dir(id);
        let ask = move || {
            let mut stream = shim_protocol::connect(&dir)?;
            io::Write::write_all(&mut stream, &shim_protocol::frame(Request::Wait.byte(), &[]))?;
            stream.set_nonblocking(true).map(|()| stream)
        };
        // A shim that hangs takes no connection.
        let stream = tokio::task::spawn_blocking(ask).await??;
        let mut stream = tokio::net::UnixStream::from_std(stream)?;
        let mut head = [0; 5];
        stream.read_exact(&mut head).await?;
        let mut record = vec![0; shim_protocol::payload_length(head)?];
        stream.read_exact(&mut record).await?;
        Ok(String::from_utf8_lossy(&record).into_owned())
    }

    fn check_exists(&self, id: &str) -> Result<(), RuntimeError> {
        if is_plain(id) && self.dir(id).is_dir() {
            return Ok(());
        }
        Err(RuntimeError::Missing(id.to_owned()))
    }

    /// Ends the container if it runs, and removes all that is left of it but its log. Fine when
    /// there is nothing.
    ///
    /// # Errors
    /// What can't be removed.
    pub fn delete(&self, id: &str) -> Result<(), RuntimeError> {
        match self.check_exists(id) {
            // Of one that a reboot or a crash took away, a cgroup may be left.
            Err(RuntimeError::Missing(_)) if is_plain(id) => {
                return self.group(id).delete();
            }
            other => other?,
        }
        self.kill_processes(id)?;
        self.wait_for_shim(id);
        self.remove_traces(id)
    }

    /// The shim ends by itself once its init has. One that does not answer is dead, or killed.
    fn wait_for_shim(&self, id: &str) {
        let ended = || {
            let mut stream = shim_protocol::connect(&self.dir(id))?;
            stream.set_read_timeout(Some(PATIENCE))?;
            io::Write::write_all(&mut stream, &shim_protocol::frame(Request::Wait.byte(), &[]))?;
            shim_protocol::read_frame(&mut stream).map(drop)
        };
        // Refused or cut off: it has ended, which is what is waited for.
        if ended().is_err_and(|error| is_late(&error)) {
            self.end_shim(id);
        }
    }

    fn remove_traces(&self, id: &str) -> Result<(), RuntimeError> {
        let dir = self.dir(id);
        let group = self.group(id).delete();
        let until = Instant::now() + LAST_WORDS;
        let removed = loop {
            match fs::remove_dir_all(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => break Ok(()),
                // A shim that could not be waited for may just write how it has ended.
                Err(error)
                    if error.kind() == io::ErrorKind::DirectoryNotEmpty
                        && Instant::now() < until =>
                {
                    thread::sleep(Duration::from_millis(5));
                }
                other => break other.map_err(RuntimeError::io("remove", &dir)),
            }
        };
        group.and(removed)
    }

    /// The containers there are, in whatever state, and those of which only a cgroup is left.
    ///
    /// # Errors
    /// The run folder can't be read.
    pub fn list(&self) -> Result<Vec<String>, RuntimeError> {
        let dir = &self.shared.config.run_dir;
        let read = fs::read_dir(dir).map_err(RuntimeError::io("read", dir))?;
        let names = read.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut names: Vec<String> = names.chain(self.shared.cgroups.names()).collect();
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Takes away what the runtime made for all containers, when none is left.
    pub fn close(&self) {
        self.shared.cgroups.remove_parent();
    }
}

/// Whether a SIGKILL waits for a process (proc_pid_status(5)).
fn is_killed(pid: i32) -> bool {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
    let pending = pending.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    pending.is_some_and(|mask| mask & (1 << (libc::SIGKILL - 1)) != 0)
}

/// Whether there was no answer in time (socket(7), "SO_RCVTIMEO").
fn is_late(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Says which control group a container's own is in, where that is not the agent's.
fn parent_file(dir: &Path) -> PathBuf {
    dir.join("cgroup-parent")
}

/// One name of a folder, and no way out of the one it is in.
fn is_plain(id: &str) -> bool {
    !id.is_empty() && !id.contains(['/', '\0']) && !id.starts_with('.')
}
