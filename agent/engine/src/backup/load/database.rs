//! The temporary container that runs a database while its dump is loaded or its log is replayed.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use oci_spec::image::Config;
use oci_spec::runtime::Mount as OciMount;
use procfs_core::FromBufRead;
use procfs_core::process::Status;
use prost::Message;
use shoal_image::Image;
use shoal_proto::TaskId;
use shoal_proto::v1::{ContainerSpec, DumpLoader, LogDriver, PayloadReference, RegistryAuth, Task};
use shoal_runtime::{ConsoleReader, ConsoleWriter, IdRange};

use super::Staged;
use super::mounts::{self, Mounts};
use crate::container::health::Check;
use crate::container::{self, CreateParams, Sandbox, UnknownMode};
use crate::helper::scratch::Scratch;
use crate::host::{random_bits, read_lossy};
use crate::node::Node;
use crate::task::{self, file_images, secrets_configs};

const PASSWD: &str = "/etc/passwd";

/// The owner of a database's files on the disk. A container that skips its entrypoint runs as this user.
#[derive(Debug, Clone, Copy)]
pub(in crate::backup) struct DataOwner {
    pub(in crate::backup) uid: u32,
    pub(in crate::backup) gid: u32,
    /// Whether the files are on an ID-mapped mount, so that a user namespace sees the same IDs.
    pub(in crate::backup) is_id_mapped: bool,
}

impl DataOwner {
    /// Returns the user and group in a container with the mapping `ids`, as `UID:GID`.
    fn user(self, ids: Option<IdRange>) -> String {
        let (uid, gid) =
            ids.filter(|_| !self.is_id_mapped).map_or((0, 0), |ids| (ids.uid, ids.gid));
        format!("{}:{}", self.uid.saturating_sub(uid), self.gid.saturating_sub(gid))
    }
}

/// A running database. It is killed and removed when this is dropped or the agent exits.
pub(super) struct Database {
    pub(super) node: Node,
    pub(super) id: String,
    pub(super) pid: u32,
    pub(super) health_check: Option<Check>,
    /// Whether the container has an entrypoint or exposes a port, as the images of servers do.
    pub(super) is_server: bool,
    /// The stop signal and the grace period.
    pub(super) stop: (i32, Duration),
    /// The shim kills the container when its streams close.
    input: Option<ConsoleWriter>,
    scratch: Option<Scratch>,
}

impl Database {
    /// Starts the container, and returns it with its output.
    pub(super) async fn start(
        node: &Node,
        loader: DumpLoader,
        staged: Staged,
        owner: Option<DataOwner>,
    ) -> anyhow::Result<(Self, ConsoleReader)> {
        // With a task ID, leftovers are cleaned up like a task's after a crash.
        let id = TaskId::from_random(random_bits().map_err(std::io::Error::other)?).to_string();
        let mut task = Task { id: id.clone(), ..loader.task.clone().unwrap_or_default() };
        task.spec.get_or_insert_default().volumes_from.clear();
        task::expand_templates(node, &mut task)?;

        let login =
            loader.login.as_ref().and_then(|payload| RegistryAuth::decode(&*payload.data).ok());
        let image = task::image_with(node, &task, node.registry_auth(login)).await?;

        let spec = task.spec().container();
        let config = image.config.config().clone().unwrap_or_default();
        let is_set = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|all| !all.is_empty());
        let database = Self {
            node: node.clone(),
            id,
            pid: 0,
            health_check: Check::resolve(spec, image.health_check.as_ref()),
            is_server: is_set(config.exposed_ports())
                || is_set(config.entrypoint())
                || !spec.command.is_empty(),
            stop: (
                container::stop_signal(spec, config.stop_signal().as_deref()),
                spec.grace_period(),
            ),
            input: None,
            scratch: None,
        };

        // A partly created container cannot be removed safely, so creation is never canceled.
        shoal_spawn::task(database.create((task, loader), (image, config), (staged, owner))).await?
    }

    async fn create(
        mut self,
        (task, loader): (Task, DumpLoader),
        (image, mut config): (Image, Config),
        (staged, owner): (Staged, Option<DataOwner>),
    ) -> anyhow::Result<(Self, ConsoleReader)> {
        let node = &self.node.clone();
        let id = &task.id;
        let mut spec = isolated(task.spec().container());
        mounts::hide_init_scripts(&mut spec);

        let snapshot = node.images.prepare_snapshot(id, &image).await?;

        let namespaces =
            container::namespaces(&spec, |name| Ok::<_, UnknownMode>(name.to_owned()))?;
        let ids = container::id_mapping(node, id, &spec, &namespaces)?;
        if let Some(owner) = owner {
            spec.user = owner.user(ids);
            spec.mounts.retain(|mount| mount.target != PASSWD);
        }
        let name =
            Some(spec.user.clone()).filter(|user| !user.is_empty()).or(config.user().clone());
        let rootfs = container::rootfs(snapshot.clone());
        let scratch = &*self.scratch.insert(Scratch::new(&node.data_dir));

        let name = name.unwrap_or_default();
        let user = tokio::task::block_in_place(|| node.runtime.resolve_user(&rootfs, &name))?;
        file_images::create_copies(node, &task, &spec.payloads, user, ids).await?;

        let files = tokio::task::block_in_place(|| {
            let sent = |used: &PayloadReference| {
                let found = loader.payloads.iter().find(|payload| payload.id == used.payload_id);
                found
                    .cloned()
                    .ok_or_else(|| anyhow!("{} {} does not exist", used.kind(), used.name))
            };
            let mounts =
                Mounts { node, task: &task, staged: &staged, scratch, rootfs: &rootfs, user, ids };
            let mut files = mounts.replace(&mut spec).context("cannot prepare its volumes")?;
            files.extend(secrets_configs::inject(node, &task, &mut spec, user, ids, &sent)?);
            if owner.is_some() {
                files.push(passwd_mount(scratch, &spec.user)?);
            }
            anyhow::Ok(files)
        })?;

        // The writable layer takes the place of anonymous volumes.
        config.set_volumes(None);
        let mut image_config = image.config.clone();
        image_config.set_config(Some(config));

        let hostname = container::hostname(id, &spec);
        let image_limits = task.image_limits.clone();
        let addresses = vec![std::net::Ipv4Addr::LOCALHOST.into()];
        let params = CreateParams {
            id,
            name: &task::name(&task),
            spec: &spec,
            image: &image_config,
            image_id: &image.id.to_string(),
            labels: &BTreeMap::new(),
            sandbox: &Sandbox {
                hostname,
                addresses,
                namespaces,
                files,
                image_limits,
                ..Sandbox::default()
            },
            console_size: (0, 0),
        };

        let attach = node.runtime.attach_as_owner(id);
        let started = container::start(node, &params, snapshot, &[], attach).await?;
        let (output, input) = started.prepared;
        self.pid = started.pid;
        self.input = Some(input);
        Ok((self, output))
    }

    /// Returns whether the main process may react to a signal: it catches, blocks or waits for it, or
    /// has other threads that may do so (proc_pid_status(5)).
    pub(super) fn handles(&self, signal: i32) -> bool {
        let read = |file| read_lossy(format!("/proc/{}/{file}", self.pid));
        // A process whose status is unreadable may handle any signal.
        let Ok(status) = Status::from_buf_read(read("status").as_bytes()) else { return true };
        // Signal N is bit N - 1.
        (status.sigcgt | status.sigblk).rotate_right((signal - 1).unsigned_abs()) & 1 == 1
            || status.threads != 1
            // sigtimedwait(2) unblocks the signals that it waits for, as in an init process.
            || read("syscall").starts_with(&format!("{} ", nix::libc::SYS_rt_sigtimedwait))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let node = self.node.clone();
        let id = self.id.clone();
        let scratch = self.scratch.take();
        // Without a runtime, the agent is stopping, and its successor cleans up.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                task::release(&node, &id).await;
                let with_volumes = true;
                task::purge_files(&node, &id, with_volumes).await;
                drop(scratch);
            });
        }
    }
}

/// Returns the mount of a user database that has `user`, given as `UID:GID`. PostgreSQL needs the entry,
/// which some images add only in their entrypoint.
fn passwd_mount(scratch: &Scratch, user: &str) -> anyhow::Result<OciMount> {
    let path = scratch.subdir("etc")?.join("passwd");
    fs::write(&path, format!("database:x:{user}::/:/bin/sh\n"))?;
    fs::set_permissions(&path, Permissions::from_mode(0o644))?;
    Ok(shoal_runtime::spec::mount("bind", &path, Path::new(PASSWD), &["bind", "ro"])?)
}

/// Returns the spec without what it shares with the host, other containers or the network.
fn isolated(spec: &ContainerSpec) -> ContainerSpec {
    let mut spec = spec.clone();
    spec.remove_host_access();
    ContainerSpec {
        network_mode: "none".to_owned(),
        pid_mode: String::new(),
        ipc_mode: String::new(),
        uts_mode: String::new(),
        extra_hosts: Vec::new(),
        links: Vec::new(),
        log: Some(LogDriver { name: "none".to_owned(), ..LogDriver::default() }),
        read_only: false,
        ..spec
    }
}
