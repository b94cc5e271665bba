//! From a configuration and an image to the runtime's request.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::{HookBuilder, Hooks, HooksBuilder, Mount as OciMount};
use shoal_files::truncate::excerpt;
use shoal_network::Network;
use shoal_proto::net::resolver;
use shoal_proto::spec::signal;
use shoal_proto::v1::ContainerSpec;
use shoal_runtime::security::capability;
use shoal_runtime::spec::{self, ContainerOptions};
use shoal_runtime::{AppArmor, CreateRequest, Namespace, Namespaces, Rootfs, Seccomp, Streams};

use super::mount_sources::Sources;
use super::namespaces::{UnknownMode, namespaces};
use super::{cdi, devices, etc_files, limits, log, mounts, security, userns};
use crate::engine::node::Node;

/// What Docker sets in a network of a container's own: its users need no rights for low ports there, nor
/// for ping.
const OF_OWN_NETWORKS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// Where a container is and what it is called.
#[derive(Debug, Default)]
pub(crate) struct Place {
    pub(crate) hostname: String,
    /// Of both families.
    pub(crate) addresses: Vec<IpAddr>,
    /// Its networks' gateways, which answer its questions for names.
    pub(crate) nameservers: Vec<Ipv4Addr>,
    pub(crate) namespaces: Namespaces,
    /// Files that are only this container's.
    pub(crate) files: Vec<OciMount>,
}

impl Place {
    /// On these networks, with these addresses.
    pub(crate) fn on<'a>(
        hostname: String,
        networks: impl IntoIterator<Item = (&'a Network, Ipv4Addr)>,
    ) -> Self {
        let mut place = Self { hostname, ..Self::default() };
        for (network, address) in networks {
            place.addresses.extend(network.both(address));
            place.nameservers.push(network.gateway);
        }
        place
    }
}

/// The beginning of an id that is enough for people.
pub(crate) fn short(id: &str) -> String {
    id.chars().take(12).collect()
}

/// The host name that others know it by: its own as written, or the beginning of its id as in Docker.
pub(crate) fn hostname(id: &str, spec: &ContainerSpec) -> String {
    if spec.hostname.is_empty() { short(id) } else { spec.hostname.clone() }
}

/// The host name that it has itself. As in Docker: who shares the host's network has its name.
pub(crate) fn uts_name(id: &str, spec: &ContainerSpec) -> String {
    match (spec.network_mode.as_str(), spec.hostname.as_str()) {
        ("host", "") => crate::host::name(),
        _ => hostname(id, spec),
    }
}

/// What it alone calls others by, with their names.
pub(crate) fn links(spec: &ContainerSpec) -> BTreeMap<String, String> {
    let links = spec.links.iter().filter_map(|link| link.split_once('='));
    links.map(|(own, name)| (own.to_owned(), name.to_owned())).collect()
}

/// What a container is made of.
pub(crate) struct Wanted<'a> {
    pub(crate) id: &'a str,
    /// For people, and their journal.
    pub(crate) name: &'a str,
    pub(crate) spec: &'a ContainerSpec,
    pub(crate) image: &'a ImageConfiguration,
    pub(crate) place: &'a Place,
    /// Columns and rows of its terminal; 0: unknown.
    pub(crate) console_size: (u32, u32),
}

/// Everything of a configuration that can be wrong before anything is made.
pub(crate) fn check(
    node: &Node,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> Result<(), String> {
    check_resolving(spec)?;
    let edits = cdi::edits(&spec.cdi_devices)?;
    let asked = mounts::wanted(spec, image)?;
    let sources = Sources::of(node, "check", &asked, spec)?;
    let options = options(spec, image, "check", &edits, &sources)?;
    let namespaces = namespaces(spec, |name| Ok::<_, UnknownMode>(name.to_owned()));
    let namespaces = namespaces.map_err(|error| error.to_string())?;
    check_sysctls(options.sysctls.keys(), &namespaces)?;
    if namespaces.uts != Namespace::Private && !spec.hostname.is_empty() {
        return Err(format!(
            "host name {:?} can't be set: with the UTS mode {} it would be another's too",
            spec.hostname, spec.uts_mode
        ));
    }
    if options.args.is_empty() {
        return Err("no command: neither the image nor you name one".to_owned());
    }
    spec::build(options).map_err(|error| error.to_string())?;
    let security = security::parse(&spec.security)?;
    shoal_runtime::check_seccomp(&security.seccomp).map_err(|error| error.to_string())?;
    capability::set(&spec.cap_add, &spec.cap_drop).map_err(|error| error.to_string())?;
    if !spec.stop_signal.is_empty() && signal::parse(&spec.stop_signal).is_none() {
        return Err(format!("{:?} is no signal", spec.stop_signal));
    }
    log::config(spec, "", "", Path::new("/")).map(drop)?;
    node.users.range(spec).map(drop)
}

/// A sysctl is a namespace's: it changes for all who share that, the host among them.
fn check_sysctls<'a>(
    mut names: impl Iterator<Item = &'a String>,
    namespaces: &Namespaces,
) -> Result<(), String> {
    // All others that can be set (shoal_runtime::spec) are of IPC.
    let of = |name: &str| match name.starts_with("net.") {
        true => (&namespaces.network, "network"),
        false => (&namespaces.ipc, "IPC namespace"),
    };
    let Some(name) = names.find(|name| *of(name).0 != Namespace::Private) else { return Ok(()) };
    let what = of(name).1;
    Err(format!(
        "sysctl {name} can't be set: the container has no {what} of its own, and it would be another's too"
    ))
}

/// Each stands in a line of resolv.conf(5).
fn check_resolving(spec: &ContainerSpec) -> Result<(), String> {
    for text in &spec.dns {
        resolver::server(text).map_err(|error| format!("dns: {error}"))?;
    }
    for text in spec.dns_search.iter().chain(&spec.dns_options) {
        resolver::word(text).map_err(|error| format!("dns: {error}"))?;
    }
    Ok(())
}

/// The request; makes the volumes and files that the container needs.
pub(crate) fn build(
    node: &Node,
    wanted: &Wanted<'_>,
    rootfs: Rootfs,
) -> Result<CreateRequest, String> {
    let Wanted { id, name, spec, image, place, console_size } = *wanted;
    let own = image.config().clone().unwrap_or_default();
    let security = security::parse(&spec.security)?;
    let edits = cdi::edits(&spec.cdi_devices)?;
    // As in Docker: who shares a network has the name that /etc/hosts has there.
    let shared = match &place.namespaces.network {
        Namespace::Of(other) if spec.hostname.is_empty() => {
            etc_files::hostname(&node.files_dir(other))
        }
        _ => None,
    };
    let hostname = shared.as_ref().unwrap_or(&place.hostname);
    let asked = mounts::wanted(spec, image)?;
    let described: Vec<_> = edits.mounts.iter().map(cdi::Bind::as_mount).collect();
    let all = [&asked[..], &described].concat();
    let sources = mounts::made_sources(node, id, &asked, &all, spec)?;
    let mut options = options(spec, image, hostname, &edits, &sources)?;
    options.console_size = console_size;
    check_sysctls(options.sysctls.keys(), &place.namespaces)?;
    if place.namespaces.network == Namespace::Private {
        for (name, value) in OF_OWN_NETWORKS {
            options.sysctls.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    let mut mounts = network_files(node, wanted)?;
    mounts.extend(shared_memory(&place.namespaces.ipc)?);
    let built = mounts::build(node, id, &asked, &sources)?;
    sources.list(id)?;
    mounts.extend(mounts::with_files(built, &place.files));
    for (bind, mount) in edits.mounts.iter().zip(&described) {
        let way = sources.find(mount)?.ok_or("a device's mount has no source")?;
        let (source, further) = sources.mounted(mount, way)?;
        let options: Vec<&str> = bind.options.iter().chain(&further).map(String::as_str).collect();
        let mount = spec::mount("bind", &source, &bind.container_path, &options);
        mounts.push(mount.map_err(|error| error.to_string())?);
    }
    options.mounts = mounts;
    if place.namespaces.uts != Namespace::Private {
        // Somebody else's to name.
        options.hostname.clear();
        options.domainname.clear();
    }
    let log_dir = node.log_dir(id);
    std::fs::create_dir_all(&log_dir)
        .map_err(|error| format!("can't make {}: {error}", log_dir.display()))?;
    let user = match spec.user.as_str() {
        "" => own.user().clone().unwrap_or_default(),
        user => user.to_owned(),
    };
    let capabilities = capabilities(spec)?;
    let (mut seccomp, mut apparmor) = (security.seccomp, security.apparmor);
    if spec.privileged {
        // What was asked for by name holds all the same.
        if seccomp == Seccomp::Default {
            seccomp = Seccomp::Unconfined;
        }
        if apparmor == AppArmor::Default {
            apparmor = AppArmor::Unconfined;
        }
    }
    let mut namespaces = place.namespaces.clone();
    namespaces.user = userns::ids(node, id, spec, &place.namespaces)?;
    let mut groups = spec.group_add.clone();
    groups.extend(edits.groups.iter().map(u32::to_string));
    let mut built = spec::build(options).map_err(|error| error.to_string())?;
    built.set_hooks(hooks(&edits)?);
    Ok(CreateRequest {
        spec: built,
        rootfs,
        log: log::config(spec, id, name, &node.log_path(id))?,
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
        label: security.label,
        cgroup_parent: spec.cgroup_parent.clone(),
    })
}

fn options(
    spec: &ContainerSpec,
    image: &ImageConfiguration,
    hostname: &str,
    edits: &cdi::Edits,
    sources: &Sources<'_>,
) -> Result<ContainerOptions, String> {
    let own = image.config().clone().unwrap_or_default();
    let limits = spec.limits.clone().unwrap_or_default();
    let security = security::parse(&spec.security)?;
    let cwd = match spec.working_dir.as_str() {
        "" => own.working_dir().clone().unwrap_or_default(),
        cwd => cwd.to_owned(),
    };
    if !cwd.is_empty() && !cwd.starts_with('/') {
        return Err(format!("working directory {:?} is not an absolute path", excerpt(&cwd)));
    }
    let mut options = ContainerOptions {
        args: command(spec, own.entrypoint().as_deref(), own.cmd().as_deref()),
        env: environment(
            &[own.env().as_deref().unwrap_or_default(), &edits.env].concat(),
            spec,
            hostname,
        ),
        cwd: PathBuf::from(if cwd.is_empty() { "/" } else { &cwd }),
        hostname: hostname.to_owned(),
        domainname: spec.domainname.clone(),
        read_only: spec.read_only,
        no_new_privileges: spec.no_new_privileges || security.no_new_privileges,
        sysctls: spec.sysctls.clone(),
        ulimits: spec
            .ulimits
            .iter()
            .map(|limit| (limit.name.clone(), unlimited(limit.soft), unlimited(limit.hard)))
            .collect(),
        shm_size: spec.shm_size_bytes.max(0) as u64,
        no_shared_memory: spec.ipc_mode == "none",
        oom_score_adj: spec.oom_score_adj,
        devices: devices::of(spec, &edits.device_nodes, sources)?,
        device_rules: spec.device_cgroup_rules.clone(),
        privileged: spec.privileged,
        unconfined_paths: security.unconfined_paths,
        annotations: spec.annotations.clone().into_iter().collect(),
        ..ContainerOptions::default()
    };
    limits::limit(&mut options, &limits)?;
    Ok(options)
}

/// The hooks that devices need to be run.
fn hooks(edits: &cdi::Edits) -> Result<Option<Hooks>, String> {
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
    built.map(Some).map_err(|error| error.to_string())
}

/// -1 is how people write "no limit".
fn unlimited(limit: i64) -> u64 {
    u64::try_from(limit).unwrap_or(u64::MAX)
}

/// What is executed. An entrypoint of one's own also takes the image's command away (compose specification,
/// "entrypoint"; docker run, "--entrypoint").
pub(crate) fn command(
    spec: &ContainerSpec,
    entrypoint: Option<&[String]>,
    cmd: Option<&[String]>,
) -> Vec<String> {
    let mut args = match spec.set_command {
        true => spec.command.clone(),
        false => entrypoint.unwrap_or_default().to_vec(),
    };
    match (spec.set_args, spec.set_command) {
        (true, _) => args.extend(spec.args.iter().cloned()),
        (false, true) => {}
        (false, false) => args.extend(cmd.unwrap_or_default().iter().cloned()),
    }
    args
}

/// The image's variables, overridden by one's own; a name alone takes one away.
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

/// The host's shared memory comes with its IPC namespace. Another container's is found by the runtime.
fn shared_memory(ipc: &Namespace) -> Result<Vec<OciMount>, String> {
    if *ipc != Namespace::Host {
        return Ok(Vec::new());
    }
    ["/dev/shm", "/dev/mqueue"]
        .into_iter()
        .map(Path::new)
        .filter(|path| path.is_dir())
        .map(|path| {
            let options = ["bind", "rprivate", "nosuid", "noexec", "nodev"];
            spec::mount("bind", path, path, &options).map_err(|error| error.to_string())
        })
        .collect()
}

fn network_files(node: &Node, wanted: &Wanted<'_>) -> Result<Vec<OciMount>, String> {
    let Wanted { id, spec, place, .. } = *wanted;
    // They are on the host's disk, and of the root, which is read-only where it is wished.
    let rights = if spec.read_only { "ro" } else { "rw" };
    let bind = |path: &Path, target: &str| {
        spec::mount("bind", path, Path::new(target), &["bind", "rprivate", "idmap", rights])
            .map_err(|error| error.to_string())
    };
    if let Namespace::Of(other) = &place.namespaces.network {
        // Who shares a network shares its names.
        let (own, theirs) = (node.files_dir(id), node.files_dir(other));
        let files = etc_files::share(&theirs, &own)
            .map_err(|error| format!("can't share the files of {}: {error}", theirs.display()))?;
        return files.into_iter().map(|(path, target)| bind(&path, target)).collect();
    }
    let dir = node.files_dir(id);
    let names = names(spec, place);
    let files = etc_files::write(&dir, &names)
        .map_err(|error| format!("can't write {}: {error}", dir.display()))?;
    files.into_iter().map(|(path, target)| bind(&path, target)).collect()
}

fn names<'a>(spec: &'a ContainerSpec, place: &'a Place) -> etc_files::Names<'a> {
    etc_files::Names {
        hostname: &place.hostname,
        domainname: &spec.domainname,
        extra_hosts: &spec.extra_hosts,
        addresses: &place.addresses,
        nameservers: &place.nameservers,
        dns: &spec.dns,
        search: &spec.dns_search,
        options: &spec.dns_options,
        of_the_host: place.namespaces.network == Namespace::Host,
    }
}

/// Brings the files about names of a running container to its new networks.
pub(crate) fn renew_files(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    before: &Place,
    now: &Place,
) -> std::io::Result<()> {
    let (before, now) = (names(spec, before), names(spec, now));
    etc_files::renew(&node.files_dir(id), &before, &now)
}

/// Those that it has, bit n for capability n.
pub(super) fn capabilities(spec: &ContainerSpec) -> Result<u64, String> {
    let set = match spec.privileged {
        true => capability::set(&["ALL".to_owned()], &spec.cap_drop),
        false => capability::set(&spec.cap_add, &spec.cap_drop),
    };
    set.map_err(|error| error.to_string())
}
