//! Builds the runtime's create request from a container spec and an image configuration.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::{HookBuilder, Hooks, HooksBuilder, Mount as OciMount, Spec};
use shoal_network::Network;
use shoal_proto::net::resolver;
use shoal_proto::spec::http_check::HttpTarget;
use shoal_proto::spec::{settings, signal};
use shoal_proto::v1::{ContainerSpec, ImageLimit, Mount};
use shoal_runtime::security::capability;
use shoal_runtime::spec::{self, ContainerOptions};
use shoal_runtime::{AppArmor, CreateRequest, Namespace, Namespaces, Rootfs, Seccomp, Streams};

use super::docker_socket::SocketMounts;
use super::mount_sources::MountSources;
use super::namespaces::{UnknownMode, namespaces};
use super::security::Security;
use super::selinux::{Labels, relabel};
use super::{cdi, devices, etc_files, limits, log, mounts, security, userns};
use crate::node::Node;

/// Docker's default sysctls for a private network namespace. They let unprivileged users bind low
/// ports and use ping.
const DEFAULT_NET_SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// A container's hostname, addresses, namespaces and injected files.
#[derive(Debug, Default)]
pub(crate) struct Sandbox {
    pub(crate) hostname: String,
    /// IPv4 and IPv6 addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// Gateways of the container's networks, which serve DNS.
    pub(crate) nameservers: Vec<Ipv4Addr>,
    pub(crate) namespaces: Namespaces,
    /// See [`CreateRequest::nested_in`].
    pub(crate) nested_in: Option<String>,
    /// Mounts of files injected into this container, such as secrets.
    pub(crate) files: Vec<OciMount>,
    /// Limits for the mounted images that a deployer chose.
    pub(crate) image_limits: Vec<ImageLimit>,
}

impl Sandbox {
    /// Creates the settings for a container with the given address on each network.
    pub(crate) fn new<'a>(
        hostname: String,
        networks: impl IntoIterator<Item = (&'a Network, Ipv4Addr)>,
    ) -> Self {
        let mut sandbox = Self { hostname, ..Self::default() };
        for (network, address) in networks {
            sandbox.addresses.extend(network.dual_stack(address));
            sandbox.nameservers.push(network.nameserver());
        }
        // The first nameserver also stands for `host-gateway`. A LAN network's link-local address
        // serves only DNS, so it goes last.
        sandbox.nameservers.sort_by_key(Ipv4Addr::is_link_local);
        sandbox
    }
}

/// Returns the 12-character short form of an ID.
pub fn short_id(id: &str) -> String {
    id.chars().take(12).collect()
}

/// Returns the container's DNS hostname: the configured one, or its short ID as in Docker.
pub(crate) fn hostname(id: &str, spec: &ContainerSpec) -> String {
    if spec.hostname.is_empty() { short_id(id) } else { spec.hostname.clone() }
}

/// Returns the hostname seen inside the container. On the host network it defaults to the host's,
/// as in Docker.
pub(crate) fn uts_name(id: &str, spec: &ContainerSpec) -> String {
    match (spec.network_mode.as_str(), spec.hostname.as_str()) {
        ("host", "") => crate::host::name(),
        _ => hostname(id, spec),
    }
}

/// Returns the container's link aliases, mapped to their target names.
pub(crate) fn links(spec: &ContainerSpec) -> BTreeMap<String, String> {
    let links = spec.links.iter().filter_map(|link| link.split_once('='));
    links.map(|(alias, name)| (alias.to_owned(), name.to_owned())).collect()
}

/// Inputs for creating a container.
pub(crate) struct CreateParams<'a> {
    pub(crate) id: &'a str,
    /// Human-readable name, also used in log entries.
    pub(crate) name: &'a str,
    pub(crate) spec: &'a ContainerSpec,
    pub(crate) image: &'a ImageConfiguration,
    pub(crate) image_id: &'a str,
    /// The labels that log options can refer to.
    pub(crate) labels: &'a BTreeMap<String, String>,
    pub(crate) sandbox: &'a Sandbox,
    /// Terminal size as (columns, rows). 0 if unknown.
    pub(crate) console_size: (u32, u32),
}

/// Validates a container spec without creating anything. Runs the conversions that a start needs,
/// under the placeholder ID and hostname `check`, and discards their results.
pub(crate) fn check(
    node: &Node,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> anyhow::Result<()> {
    settings::check(spec)?;
    check_dns(spec)?;
    let edits = cdi::edits(&spec.cdi_devices)?;
    let requested = mounts::effective_mounts(spec, image)?;
    let sources = MountSources::resolve(node, "check", &requested, spec)?;
    let options = options(node, spec, image, "check", &edits, &sources)?;

    let namespaces = namespaces(spec, |name| Ok::<_, UnknownMode>(name.to_owned()))?;
    if namespaces.uts != Namespace::Private && !spec.hostname.is_empty() {
        bail!(
            "cannot set hostname {:?}: UTS mode {} shares the namespace",
            spec.hostname,
            spec.uts_mode
        );
    }
    if options.args.is_empty() {
        bail!("no command specified, and the image has no default command");
    }

    spec::build(options)?;
    let security = security::parse(&spec.security)?;
    Labels::of("check", spec)?;
    shoal_runtime::check_seccomp(&security.seccomp)?;
    if !spec.stop_signal.is_empty() && signal::parse(&spec.stop_signal).is_none() {
        bail!("invalid signal {:?}", spec.stop_signal);
    }
    HttpTarget::of(spec.healthcheck.as_ref()).map_err(|error| anyhow!("x-shoal-http: {error}"))?;
    log::driver(node, spec)?;
    node.userns.range(spec).map(drop)
}

/// Validates the DNS settings, which are written verbatim to resolv.conf(5).
fn check_dns(spec: &ContainerSpec) -> anyhow::Result<()> {
    for text in &spec.dns {
        resolver::server(text).map_err(|error| anyhow!("dns: {error}"))?;
    }
    for text in spec.dns_search.iter().chain(&spec.dns_options) {
        resolver::word(text).map_err(|error| anyhow!("dns: {error}"))?;
    }
    Ok(())
}

/// Builds the create request and creates the host directories and files that it refers to.
pub(crate) fn build(
    node: &Node,
    wanted: &CreateParams<'_>,
    rootfs: Rootfs,
) -> anyhow::Result<CreateRequest> {
    let CreateParams { id, spec, image, sandbox, console_size, .. } = *wanted;
    settings::check(spec)?;
    let security = security::parse(&spec.security)?;
    let edits = cdi::edits(&spec.cdi_devices)?;
    let shared_hostname = shared_hostname(node, spec, sandbox);
    let hostname = shared_hostname.as_ref().unwrap_or(&sandbox.hostname);

    let mut requested = super::mounts_of(&node.volumes, id, spec, image)?;
    let docker_socket = SocketMounts::extract(node, &mut requested);
    let cdi_mounts: Vec<_> = edits.mounts.iter().map(cdi::Bind::as_mount).collect();
    let all = [&requested[..], &cdi_mounts].concat();
    let sources = mounts::prepare_sources(node, id, &requested, &all, spec)?;

    let mut options = options(node, spec, image, hostname, &edits, &sources)?;
    options.console_size = console_size;
    fit_to_namespaces(&mut options, &sandbox.namespaces)?;

    let (mut mounts, labels) = labeled_mounts(node, wanted, &requested, &sources)?;
    if let Some(socket) = &docker_socket {
        mounts.extend(socket.mounts(node, id)?);
    }
    for (bind, mount) in edits.mounts.iter().zip(&cdi_mounts) {
        mounts.push(device_mount(bind, mount, &sources)?);
    }
    options.mounts = mounts;

    let log_dir = node.log_dir(id);
    std::fs::create_dir_all(&log_dir)
        .map_err(|error| anyhow!("cannot create {}: {error}", log_dir.display()))?;

    let user = effective_user(spec, image);
    let capabilities = capabilities(spec)?;
    let (seccomp, apparmor) = security_profiles(security, spec.privileged);
    let mut namespaces = sandbox.namespaces.clone();
    namespaces.user = userns::id_mapping(node, id, spec, &sandbox.namespaces)?;
    let mut groups = spec.group_add.clone();
    groups.extend(edits.groups.iter().map(u32::to_string));

    let log = log::prepare(node, wanted, &options.args)?;
    let mut built = spec::build(options)?;
    built.set_hooks(hooks(&edits)?);
    set_mount_label(&mut built, labels.private, &namespaces);

    let socket = docker_socket.map(|mounts| mounts.socket(node, &rootfs, &user, namespaces.user));
    Ok(CreateRequest {
        held_socket: socket.transpose()?,
        secret_env: Some(node.payloads.env_file(id)).filter(|path| path.exists()),
        spec: built,
        rootfs,
        log,
        user,
        additional_groups: groups,
        capabilities,
        seccomp,
        init: spec.init,
        streams: Streams {
            terminal: spec.tty,
            stdin: spec.open_stdin,
            stdin_once: spec.stdin_once,
        },
        namespaces,
        apparmor,
        label: labels.process,
        cgroup_parent: spec.cgroup_parent.clone(),
        nested_in: sandbox.nested_in.clone(),
    })
}

/// Returns the hostname of the container whose network this container joins. As in Docker, a
/// container without a hostname of its own takes the name in the shared /etc/hosts.
fn shared_hostname(node: &Node, spec: &ContainerSpec, sandbox: &Sandbox) -> Option<String> {
    match &sandbox.namespaces.network {
        Namespace::Container(other) if spec.hostname.is_empty() => {
            etc_files::hostname(&node.etc_dir(other))
        }
        _ => None,
    }
}

/// Adds the defaults of a private network namespace, and keeps the sysctls and the names from
/// changing a shared namespace.
fn fit_to_namespaces(
    options: &mut ContainerOptions,
    namespaces: &Namespaces,
) -> anyhow::Result<()> {
    let shares_network = namespaces.network != Namespace::Private;
    let shares_ipc = namespaces.ipc != Namespace::Private;
    settings::check_sysctls(options.sysctls.keys(), shares_network, shares_ipc)?;
    if !shares_network {
        for (name, value) in DEFAULT_NET_SYSCTLS {
            options.sysctls.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }

    if namespaces.uts != Namespace::Private {
        options.hostname.clear();
        options.domainname.clear();
    }
    Ok(())
}

/// Returns the mounts for shared memory, the `requested` mounts, the injected files and the /etc
/// files. Also returns the container's SELinux labels, which the mounts carry.
fn labeled_mounts(
    node: &Node,
    wanted: &CreateParams<'_>,
    requested: &[Mount],
    sources: &MountSources<'_>,
) -> anyhow::Result<(Vec<OciMount>, Labels)> {
    let CreateParams { id, spec, sandbox, .. } = *wanted;
    let mut etc_files = write_etc_files(node, wanted)?;
    let mut mounts = shared_memory(&sandbox.namespaces.ipc)?;
    super::host_sockets::check(spec, requested, sources)?;
    let mut built = mounts::build(node, id, requested, sources)?;
    let mut files = sandbox.files.clone();

    let labels = Labels::of(id, spec)?;
    for (mount, built) in requested.iter().zip(&mut built) {
        relabel(built, labels.for_source(node, id, mount, sources)?);
    }
    files.iter_mut().for_each(|file| relabel(file, labels.private.as_deref()));
    // Containers that join this network use the same /etc files.
    etc_files.iter_mut().for_each(|file| relabel(file, labels.shared.as_deref()));

    sources.log_symlinks(id, spec);
    sources.record(id)?;
    mounts.extend(mounts::with_etc_files(mounts::with_files(built, &files), etc_files));
    Ok((mounts, labels))
}

/// Converts a CDI device's `bind`, whose source was resolved as `mount`.
fn device_mount(
    bind: &cdi::Bind,
    mount: &Mount,
    sources: &MountSources<'_>,
) -> anyhow::Result<OciMount> {
    let traced = sources.find(mount)?.ok_or_else(|| anyhow!("a device's mount has no source"))?;
    let (source, extra) = sources.source_and_options(mount, traced)?;
    let options: Vec<&str> = bind.options.iter().chain(&extra).map(String::as_str).collect();
    Ok(spec::mount("bind", &source, &bind.container_path, &options)?)
}

/// Returns the spec's user, or else the image's.
fn effective_user(spec: &ContainerSpec, image: &ImageConfiguration) -> String {
    match spec.user.as_str() {
        "" => image.config().as_ref().and_then(|config| config.user().clone()).unwrap_or_default(),
        user => user.to_owned(),
    }
}

/// Returns the seccomp and AppArmor profiles. A privileged container loses the default profiles,
/// but explicit profiles still apply.
fn security_profiles(security: Security, is_privileged: bool) -> (Seccomp, AppArmor) {
    let Security { mut seccomp, mut apparmor, .. } = security;
    if is_privileged && seccomp == Seccomp::Default {
        seccomp = Seccomp::Unconfined;
    }
    if is_privileged && apparmor == AppArmor::Default {
        apparmor = AppArmor::Unconfined;
    }
    (seccomp, apparmor)
}

/// Sets the SELinux label of the file systems that the runtime mounts for the container.
fn set_mount_label(built: &mut Spec, label: Option<String>, namespaces: &Namespaces) {
    for mount in built.mounts_mut().iter_mut().flatten() {
        // This file system belongs to the IPC namespace, so it takes no label as a mount option.
        if mount.typ().as_deref() == Some("mqueue") && namespaces.ipc == Namespace::Private {
            relabel(mount, label.as_deref());
        }
    }
    if let Some(linux) = built.linux_mut() {
        linux.set_mount_label(label);
    }
}

/// Merges the spec with the image's defaults and the CDI edits. The caller adds the mounts.
fn options(
    node: &Node,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    hostname: &str,
    edits: &cdi::ContainerEdits,
    sources: &MountSources<'_>,
) -> anyhow::Result<ContainerOptions> {
    let image_config = image.config().clone().unwrap_or_default();
    let limits = spec.limits();
    let security = security::parse(&spec.security)?;

    let cwd = match spec.working_dir.as_str() {
        "" => image_config.working_dir().clone().unwrap_or_default(),
        cwd => cwd.to_owned(),
    };
    settings::check_working_dir(&cwd)?;

    let mut options = ContainerOptions {
        args: command(spec, image_config.entrypoint().as_deref(), image_config.cmd().as_deref()),
        env: environment(
            &[image_config.env().as_deref().unwrap_or_default(), &edits.env].concat(),
            spec,
            hostname,
        ),
        cwd: PathBuf::from(if cwd.is_empty() { "/" } else { &cwd }),
        hostname: hostname.to_owned(),
        domainname: spec.domainname.clone(),
        read_only: spec.read_only,
        no_new_privileges: spec.no_new_privileges || security.no_new_privileges,
        sysctls: spec.sysctls.clone(),
        ulimits: ulimits(node, spec),
        shm_size: spec.shm_size_bytes.max(0) as u64,
        no_shared_memory: spec.ipc_mode == "none",
        oom_score_adj: spec.oom_score_adj,
        devices: devices::resolve(spec, &edits.device_nodes, sources)?,
        device_rules: spec.device_cgroup_rules.clone(),
        privileged: spec.privileged,
        unconfined_paths: security.unconfined_paths,
        annotations: spec.annotations.clone().into_iter().collect(),
        ..ContainerOptions::default()
    };
    limits::apply_limits(&mut options, limits)?;
    Ok(options)
}

/// Converts the CDI hooks to OCI hooks.
fn hooks(edits: &cdi::ContainerEdits) -> anyhow::Result<Option<Hooks>> {
    if edits.hooks.is_empty() {
        return Ok(None);
    }

    let hook = |wanted: &cdi::Hook| {
        let hook = HookBuilder::default().path(&wanted.path).args(wanted.args.clone());
        let hook = hook.env(wanted.env.clone());
        match wanted.timeout {
            Some(timeout) => hook.timeout(timeout).build(),
            None => hook.build(),
        }
    };

    let hooks: Result<Vec<_>, _> = edits.hooks.iter().map(hook).collect();
    let built = hooks.and_then(|hooks| HooksBuilder::default().create_container(hooks).build());
    Ok(built.map(Some)?)
}

/// Returns the container's ulimits and the node's defaults for the other resources.
fn ulimits(node: &Node, spec: &ContainerSpec) -> Vec<(String, u64, u64)> {
    let all = node.default_ulimits.iter().chain(&spec.ulimits);
    let by_name: BTreeMap<_, _> = all.map(|limit| (&limit.name, limit)).collect();
    let limits = by_name.into_values();
    limits.map(|limit| (limit.name.clone(), unlimited(limit.soft), unlimited(limit.hard))).collect()
}

/// Converts a ulimit value, where a negative number means unlimited.
fn unlimited(limit: i64) -> u64 {
    u64::try_from(limit).unwrap_or(u64::MAX)
}

/// Returns the effective command line. Overriding the entrypoint also clears the image's command
/// (Compose specification, "entrypoint"; docker run, "--entrypoint").
pub(crate) fn command(
    spec: &ContainerSpec,
    entrypoint: Option<&[String]>,
    cmd: Option<&[String]>,
) -> Vec<String> {
    let mut args = match spec.overrides_command() {
        true => spec.command.clone(),
        false => entrypoint.unwrap_or_default().to_vec(),
    };
    if spec.overrides_args() {
        args.extend(spec.args.iter().cloned());
    } else if !spec.overrides_command() {
        args.extend(cmd.unwrap_or_default().iter().cloned());
    }
    args
}

/// Merges the spec's environment over the image's. A name without a value unsets the variable.
fn environment(image: &[String], spec: &ContainerSpec, hostname: &str) -> Vec<String> {
    let mut variables: BTreeMap<&str, Option<&str>> = BTreeMap::new();
    variables.insert("HOSTNAME", Some(hostname));
    if spec.tty {
        variables.insert("TERM", Some("xterm"));
    }

    for entry in image.iter().chain(&spec.env) {
        match entry.split_once('=') {
            Some((name, value)) => variables.insert(name, Some(value)),
            None => variables.insert(entry, None),
        };
    }

    let set = variables.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    set.collect()
}

/// Returns the /dev/shm and /dev/mqueue mounts for the host IPC namespace. The runtime handles
/// sharing with another container.
fn shared_memory(ipc: &Namespace) -> anyhow::Result<Vec<OciMount>> {
    if *ipc != Namespace::Host {
        return Ok(Vec::new());
    }
    ["/dev/shm", "/dev/mqueue"]
        .into_iter()
        .map(Path::new)
        .filter(|path| path.is_dir())
        .map(|path| {
            let options = ["bind", "rprivate", "nosuid", "noexec", "nodev"];
            Ok(spec::mount("bind", path, path, &options)?)
        })
        .collect()
}

/// Writes /etc/hostname, /etc/hosts and /etc/resolv.conf, or shares those of the container whose
/// network this container joins. Returns their mounts.
fn write_etc_files(node: &Node, wanted: &CreateParams<'_>) -> anyhow::Result<Vec<OciMount>> {
    let CreateParams { id, spec, sandbox, .. } = *wanted;
    // These files live on the host's disk but count as part of the rootfs, so they follow its
    // read-only setting.
    let access = if spec.read_only { "ro" } else { "rw" };
    let bind = |path: &Path, target: &str| {
        Ok(spec::mount("bind", path, Path::new(target), &["bind", "rprivate", "idmap", access])?)
    };

    if let Namespace::Container(other) = &sandbox.namespaces.network {
        // Containers that share a network also share these files.
        let own_dir = node.etc_dir(id);
        let other_dir = node.etc_dir(other);
        let files = etc_files::share(&other_dir, &own_dir).map_err(|error| {
            anyhow!("cannot share the /etc files of container {other}: {error}")
        })?;
        return files.into_iter().map(|(path, target)| bind(&path, target)).collect();
    }

    let dir = node.etc_dir(id);
    let names = etc_config(spec, sandbox);
    let files = etc_files::write(&dir, &names)
        .map_err(|error| anyhow!("cannot write {}: {error}", dir.display()))?;
    files.into_iter().map(|(path, target)| bind(&path, target)).collect()
}

fn etc_config<'a>(spec: &'a ContainerSpec, sandbox: &'a Sandbox) -> etc_files::EtcConfig<'a> {
    etc_files::EtcConfig {
        hostname: &sandbox.hostname,
        domainname: &spec.domainname,
        extra_hosts: &spec.extra_hosts,
        addresses: &sandbox.addresses,
        nameservers: &sandbox.nameservers,
        dns: &spec.dns,
        search: &spec.dns_search,
        options: &spec.dns_options,
        host_network: sandbox.namespaces.network == Namespace::Host,
    }
}

/// Updates a running container's hosts and resolv.conf after its networks change.
pub(crate) fn update_etc_files(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    before: &Sandbox,
    now: &Sandbox,
) -> std::io::Result<()> {
    let before = etc_config(spec, before);
    let now = etc_config(spec, now);
    etc_files::update(&node.etc_dir(id), &before, &now)
}

/// Returns the container's capabilities as a bit mask.
pub(super) fn capabilities(spec: &ContainerSpec) -> anyhow::Result<u64> {
    Ok(match spec.privileged {
        true => capability::set(&["ALL".to_owned()], &spec.cap_drop),
        false => capability::set(&spec.cap_add, &spec.cap_drop),
    }?)
}
