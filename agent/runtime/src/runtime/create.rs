//! Container creation: turns a request into a container that is ready to start.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::thread::CapabilitySet;

use super::{Runtime, is_safe_name, outer_file, parent_file};
use crate::cgroup::{CgroupMode, Group};
use crate::container_types::{
    ContainerState, CreateRequest, Created, Namespace, NamespaceFile, Namespaces, Seccomp,
};
use crate::error::RuntimeError;
use crate::init_config::{Plan, Purpose};
use crate::launch::namespace_fds::SharedNamespaces;
use crate::launch::settings::{Settings, StreamSettings};
use crate::rootfs::upperdir_lock;
use crate::security::apparmor;
use crate::security::seccomp::{self, Program};
use crate::sys;

/// Time to wait for another container to start before joining its PID namespace.
const START_TIMEOUT: Duration = Duration::from_secs(5);

impl Runtime {
    /// Creates a container without starting its command. Its network namespace exists on return but
    /// is not configured.
    ///
    /// # Errors
    ///
    /// Returns an error if any setup step fails. The partially created container is removed.
    pub fn create(&self, id: &str, request: CreateRequest) -> Result<Created, RuntimeError> {
        self.create_with(id, request, drop)
    }

    /// Acts like [`Self::create`], and passes a new network namespace to `on_network` while the
    /// mounts and sysctls are still being set up. A namespace that is joined or belongs to a user
    /// namespace is not passed.
    ///
    /// # Errors
    ///
    /// Returns an error if any setup step fails. The partially created container is removed.
    pub fn create_with(
        &self,
        id: &str,
        request: CreateRequest,
        on_network: impl FnOnce(NamespaceFile),
    ) -> Result<Created, RuntimeError> {
        self.create_for(Purpose::Run, id, request, on_network)
    }

    /// Creates a container, and checks that its command can be executed without running it. The
    /// container must have a private PID namespace, and the caller deletes it. A failure that depends
    /// on the content of a [`crate::spec::PLACEHOLDER`] is not reported.
    ///
    /// # Errors
    ///
    /// Returns the error of [`Self::create`] or [`Self::start`].
    pub fn rehearse(&self, id: &str, request: CreateRequest) -> Result<(), RuntimeError> {
        self.create_for(Purpose::Rehearse, id, request, drop)?;
        self.start(id).map(drop)
    }

    fn create_for(
        &self,
        purpose: Purpose,
        id: &str,
        request: CreateRequest,
        on_network: impl FnOnce(NamespaceFile),
    ) -> Result<Created, RuntimeError> {
        if !is_safe_name(id) {
            return Err(RuntimeError::Invalid(format!("invalid container ID {id:?}")));
        }
        crate::protect_emulators();

        let dir = self.dir(id);
        match DirBuilder::new().mode(0o700).create(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(RuntimeError::Exists(id.to_owned()));
            }
            other => other.map_err(RuntimeError::io("create", &dir))?,
        }

        let created = self.create_in(&dir, purpose, id, request, on_network);
        if created.is_err()
            && let Err(error) = self.remove_state(id)
        {
            tracing::warn!(container.id = id, %error, "cannot clean up after failed container creation");
        }
        created
    }

    fn create_in(
        &self,
        dir: &Path,
        purpose: Purpose,
        id: &str,
        request: CreateRequest,
        on_network: impl FnOnce(NamespaceFile),
    ) -> Result<Created, RuntimeError> {
        // The shim starts while the cgroups are created.
        let shim = self.shared.spawner.fork()?;
        let rootfs = dir.join("rootfs");
        fs::create_dir(&rootfs).map_err(RuntimeError::io("create", &rootfs))?;

        let outer = request.nested_in.clone();
        let group = match &outer {
            Some(outer) => self.create_nested_group(dir, id, outer)?,
            None => self.create_group(dir, id, &request)?,
        };

        let joined = self.open_joined_namespaces(&request)?;
        let settings = Self::settings(dir, &group, &request);
        crate::init::hooks::write_bundle(dir, &request.spec)?;
        let plan = self.plan(request, purpose)?;
        let path = Plan::path(dir);
        let text = serde_json::to_vec(&plan).map_err(|error| {
            RuntimeError::Invalid(format!("cannot serialize container configuration: {error}"))
        })?;
        fs::write(&path, text).map_err(RuntimeError::io("write", &path))?;

        self.drain_copies(&settings.layer)?;
        let pid = self.shared.spawner.run(shim, &settings, &joined, on_network)?;
        if let Some(outer) = &outer {
            // An exit before init had joined the cgroup has not killed it.
            self.require_running(outer)?;
        }
        Ok(Created { pid, netns: self.namespace(id, "net")? })
    }

    fn create_group(
        &self,
        dir: &Path,
        id: &str,
        request: &CreateRequest,
    ) -> Result<Group, RuntimeError> {
        let limits = request.spec.linux().as_ref().and_then(|linux| linux.resources().as_ref());
        let parent = &request.cgroup_parent;
        if !parent.is_empty() {
            check_parent(parent)?;
            let path = parent_file(dir);
            fs::write(&path, parent).map_err(RuntimeError::io("write", &path))?;
        }
        self.shared.cgroups.create(id, parent, limits)
    }

    fn create_nested_group(
        &self,
        dir: &Path,
        id: &str,
        outer: &str,
    ) -> Result<Group, RuntimeError> {
        self.require_running(outer)?;
        let path = outer_file(dir);
        fs::write(&path, outer).map_err(RuntimeError::io("write", &path))?;

        let group = self.group(id);
        group.create_nested()?;
        Ok(group)
    }

    fn require_running(&self, id: &str) -> Result<(), RuntimeError> {
        match self.state_of_other(id)? {
            ContainerState::Running { .. } => Ok(()),
            _ => Err(RuntimeError::State { id: id.to_owned(), state: "not running" }),
        }
    }

    fn settings(dir: &Path, group: &Group, request: &CreateRequest) -> Settings {
        let Namespaces { network, pid, ipc, uts, .. } = &request.namespaces;
        let clone_flags = [
            (network, libc::CLONE_NEWNET),
            (ipc, libc::CLONE_NEWIPC),
            (uts, libc::CLONE_NEWUTS),
            (pid, libc::CLONE_NEWPID),
        ];
        let private = clone_flags.iter().filter(|(namespace, _)| **namespace == Namespace::Private);

        let log = &request.log;
        Settings {
            dir: dir.to_owned(),
            log: log.path.clone(),
            log_size: log.max_size,
            log_files: log.max_files,
            streams: StreamSettings {
                terminal: request.streams.terminal,
                stdin: request.streams.stdin,
                stdin_once: request.streams.stdin_once,
            },
            namespaces: private.fold(libc::CLONE_NEWNS as u64, |set, (_, flag)| set | *flag as u64),
            oom_file: group.oom_file().unwrap_or_default(),
            cgroup: group.v2().unwrap_or_default(),
            layer: upperdir_lock::upper_dir(&request.rootfs).to_owned(),
            held_socket: request.held_socket.clone(),
            tasks: group.tasks_files(),
            ids: request.namespaces.user,
        }
    }

    /// Waits for container `id` to start, since a container that joins it may be started
    /// concurrently.
    fn wait_for_start(&self, id: &str) -> Result<(), RuntimeError> {
        let deadline = Instant::now() + START_TIMEOUT;
        while matches!(self.state_of_other(id)?, ContainerState::Created { .. })
            && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Returns the state of a container to be joined. The runtime keeps no record of stopped
    /// containers, so an unknown ID is reported as not running.
    fn state_of_other(&self, id: &str) -> Result<ContainerState, RuntimeError> {
        self.state(id).map_err(|error| match error {
            RuntimeError::Missing(id) => RuntimeError::State { id, state: "not running" },
            error => error,
        })
    }

    /// Opens the namespaces of other containers that the new container joins.
    fn open_joined_namespaces(
        &self,
        request: &CreateRequest,
    ) -> Result<SharedNamespaces, RuntimeError> {
        let Namespaces { network, pid, ipc, uts, cgroup, user, joins_user } = &request.namespaces;
        if let Namespace::Container(other) = pid {
            check_pid_namespace_join(request.capabilities)?;
            self.wait_for_start(other)?;
        }

        let open = |shared: &Namespace, kind| match shared {
            Namespace::Container(other) => self.namespace(other, kind).map(|opened| Some(opened.0)),
            Namespace::Private | Namespace::Host => Ok(None),
        };
        let pids = open(pid, "pid")?;
        let network = open(network, "net")?;
        if let (Some(network), None) = (&network, user) {
            check_network_owner(network, request.capabilities)?;
        }

        let mounts = |shared: &Namespace| match shared {
            Namespace::Container(other) => self.mounts_to_share(other).map(Some),
            Namespace::Private | Namespace::Host => Ok(None),
        };
        let entered = [network, open(ipc, "ipc")?, open(uts, "uts")?, open(cgroup, "cgroup")?];
        let processes = mounts(pid)?;

        // Take the owner of the verified mount namespace. The other container's init may have moved
        // to a nested user namespace.
        let owned = processes.as_ref().filter(|_| *joins_user && user.is_some());
        let joined_user = owned.map(sys::owner_of).transpose().map_err(|source| {
            RuntimeError::System { what: "open the other container's user namespace", source }
        })?;

        Ok(SharedNamespaces {
            entered: entered.into_iter().flatten().collect(),
            pids,
            processes,
            shared_memory: mounts(ipc)?,
            user: joined_user,
        })
    }

    /// Opens the mount namespace of a container whose /proc or /dev/shm will be shared. Those paths
    /// are resolved with full privileges, so a namespace that a less privileged process can modify
    /// is rejected.
    fn mounts_to_share(&self, id: &str) -> Result<fs::File, RuntimeError> {
        let mounts = self.namespace(id, "mnt")?.0;
        let plan = Plan::read(&self.dir(id))?;
        let may_mount =
            CapabilitySet::from_bits_retain(plan.capabilities).contains(CapabilitySet::SYS_ADMIN);

        let is_trusted = || -> io::Result<bool> {
            if sys::is_in_own_userns(&mounts)? {
                return Ok(true);
            }
            // A user namespace created by the runtime is a direct child of the host's user
            // namespace.
            Ok(plan.ids.is_some() && !may_mount && sys::is_in_own_userns(&sys::owner_of(&mounts)?)?)
        };

        match is_trusted() {
            Ok(true) => Ok(mounts),
            Ok(false) => Err(RuntimeError::Invalid(
                "cannot join a container that can mount in a user namespace: it could substitute \
                 arbitrary files for /proc or /dev/shm"
                    .to_owned(),
            )),
            Err(source) => Err(RuntimeError::System {
                what: "determine the owner of the mount namespace",
                source,
            }),
        }
    }

    /// Opens the network namespace of a container.
    ///
    /// # Errors
    ///
    /// Returns an error if the container is not running.
    pub fn network_namespace(&self, id: &str) -> Result<NamespaceFile, RuntimeError> {
        self.namespace(id, "net")
    }

    /// Opens the namespace `kind`, such as `net`, of a container's init process.
    fn namespace(&self, id: &str, kind: &str) -> Result<NamespaceFile, RuntimeError> {
        let init_state = || match self.state_of_other(id)? {
            // Until it starts, init has full host privileges, which a process in its PID namespace
            // could gain through ptrace.
            ContainerState::Created { pid } if kind != "pid" => Ok((pid, true)),
            ContainerState::Running { pid, .. } => Ok((pid, false)),
            ContainerState::Created { .. } | ContainerState::Exited(_) | ContainerState::Dead => {
                Err(RuntimeError::State { id: id.to_owned(), state: "not running" })
            }
        };

        let (pid, is_created) = init_state()?;
        let path = PathBuf::from(format!("/proc/{pid}/ns/{kind}"));
        let opened = sys::namespace_of(pid, kind).map_err(RuntimeError::io("open", &path));
        // Check the state again to guard against PID reuse.
        match init_state()? == (pid, is_created) {
            true => opened.map(NamespaceFile),
            false => Err(RuntimeError::State { id: id.to_owned(), state: "still starting" }),
        }
    }

    fn plan(&self, request: CreateRequest, purpose: Purpose) -> Result<Plan, RuntimeError> {
        let cgroup_v1 = match self.cgroup_mode() {
            CgroupMode::V2 => Vec::new(),
            CgroupMode::V1 | CgroupMode::Hybrid => {
                let shown = self.shared.cgroups.hierarchies().iter().filter_map(|hierarchy| {
                    let name = hierarchy.mount.file_name()?.to_str()?.to_owned();
                    // A v1 hierarchy without controllers, such as `name=systemd`, is not mounted.
                    let is_named_v1 = !hierarchy.v2 && hierarchy.controllers.is_empty();
                    (!is_named_v1).then(|| (name, hierarchy.controllers.join(",")))
                });
                shown.collect()
            }
        };

        let seccomp = match &request.seccomp {
            Seccomp::Default => self.default_seccomp_filter(request.capabilities)?,
            Seccomp::Unconfined => None,
            Seccomp::Profile(text) => seccomp::program(text, request.capabilities)?,
        };

        Ok(Plan {
            spec: request.spec,
            secret_env: request.secret_env,
            rootfs: request.rootfs,
            user: request.user,
            additional_groups: request.additional_groups,
            capabilities: request.capabilities,
            last_capability: self.shared.last_capability,
            seccomp,
            cgroup_v1,
            init: request.init,
            terminal: request.streams.terminal,
            ids: request.namespaces.user,
            cgroup_namespace: request.namespaces.cgroup == Namespace::Private,
            apparmor: apparmor::profile(request.apparmor),
            label: request.label,
            purpose,
        })
    }

    /// Compiles the default seccomp filter for `capabilities`, or returns it from the cache.
    fn default_seccomp_filter(&self, capabilities: u64) -> Result<Option<Program>, RuntimeError> {
        let mut filters = self.shared.filters.lock();
        if let Some((_, program)) = filters.iter().find(|(known, _)| *known == capabilities) {
            return Ok(program.clone());
        }
        let program = seccomp::default_program(capabilities)?;
        filters.push((capabilities, program.clone()));
        Ok(program)
    }
}

/// Rejects CHECKPOINT_RESTORE for a container that joins another container's PID namespace.
///
/// The other container's init may be this binary, with host libraries mapped
/// (`/etc/ld.so.preload`). The capability allows opening them for writing through
/// /proc/PID/map_files (CVE-2019-5736). Containers with SYS_PTRACE or SYS_ADMIN are exempt because
/// they can already take over the host.
fn check_pid_namespace_join(capabilities: u64) -> Result<(), RuntimeError> {
    let caps = CapabilitySet::from_bits_retain(capabilities);
    let is_privileged = caps.intersects(CapabilitySet::SYS_ADMIN | CapabilitySet::SYS_PTRACE);
    match caps.contains(CapabilitySet::CHECKPOINT_RESTORE) && !is_privileged {
        true => Err(RuntimeError::Invalid(
            "cannot combine CHECKPOINT_RESTORE with another container's PID namespace: it would \
             allow writing to host libraries; drop the capability or use a private PID namespace"
                .to_owned(),
        )),
        false => Ok(()),
    }
}

/// Rejects joining a network namespace owned by another user namespace, unless the container has
/// NET_ADMIN. An outside process with the UID of the namespace's creator has all capabilities in it
/// (user_namespaces(7)), and a container's root user can switch to any UID.
fn check_network_owner(network: &fs::File, capabilities: u64) -> Result<(), RuntimeError> {
    let what = "determine the owner of the network namespace";
    let is_host_owned = sys::is_in_own_userns(network);
    let is_host_owned = is_host_owned.map_err(|source| RuntimeError::System { what, source })?;
    match is_host_owned
        || CapabilitySet::from_bits_retain(capabilities).contains(CapabilitySet::NET_ADMIN)
    {
        true => Ok(()),
        false => Err(RuntimeError::Invalid(
            "cannot join the network of a container in a user namespace: this container would \
             gain full privileges over that network; add --userns remapped"
                .to_owned(),
        )),
    }
}

/// Checks that `parent` names a cgroup below the hierarchy root, without path traversal.
fn check_parent(parent: &str) -> Result<(), RuntimeError> {
    let mut parts = parent.trim_matches('/').split('/');
    match parts.all(is_safe_name) {
        true => Ok(()),
        false => Err(RuntimeError::Invalid(format!("invalid cgroup parent {parent:?}"))),
    }
}
