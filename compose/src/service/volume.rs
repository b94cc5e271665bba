//! Converts a service's `volumes:` and `tmpfs:` to mounts.

use shoal_proto::spec::docker_socket::VIEWER_SOURCE;
use shoal_proto::v1::{Mount, MountType};

use super::deploy::bytes;
use crate::data_policy::DataPolicy;
use crate::diagnostic::Log;
use crate::mapping_reader::Section;
use crate::number;
use crate::path;
use crate::stack::ProjectIndex;
use crate::syntax_tree::{SourceLocation, Value};
use crate::value_error::ValueError;

pub(super) fn read(
    names: &ProjectIndex<'_>,
    service: &mut Section<'_>,
    log: &mut Log,
) -> Vec<Mount> {
    let path = service.key_path("volumes");
    let mut mounts = Vec::new();
    for item in service.items("volumes") {
        let mount = read_mount(names, Section::new(&path, item), log);
        mounts.extend(mount.inspect(|mount| check(&path, item.location, mount, log)));
    }
    restrict_docker_socket(service, &mut mounts, log);

    let path = service.key_path("tmpfs");
    for item in service.items("tmpfs") {
        let mount = tmpfs(&path, item.location, item.as_text().unwrap_or_default(), log);
        check(&path, item.location, &mount, log);
        mounts.push(mount);
    }
    mounts
}

fn check(path: &str, place: SourceLocation, mount: &Mount, log: &mut Log) {
    if !mount.target.starts_with('/') {
        let rule = "the path in the container must be absolute";
        log.error(place, format!("{path}: {:?}: {rule}", mount.target));
    }
}

/// Parses a `tmpfs:` entry: `TARGET[:OPTIONS]`.
fn tmpfs(path: &str, place: SourceLocation, entry: &str, log: &mut Log) -> Mount {
    let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
    let mut mount = Mount { target: target.to_owned(), ..Mount::default() };
    mount.set_type(MountType::Tmpfs);
    for option in options.split(',').filter(|option| !option.is_empty()) {
        if let Err(rule) = shoal_proto::spec::tmpfs::set(&mut mount, option) {
            log.error(place, format!("{path}: {entry:?}: {rule}"));
        }
    }
    mount
}

/// Applies `x-shoal-docker-socket` to the service's mounts of the Docker socket.
fn restrict_docker_socket(service: &mut Section<'_>, mounts: &mut [Mount], log: &mut Log) {
    const KEY: &str = "x-shoal-docker-socket";
    let mut sockets =
        mounts.iter_mut().filter(|mount| mount.docker_socket_role().is_some()).peekable();
    if sockets.peek().is_none() {
        service.reject(KEY, "requires /var/run/docker.sock in the service's own volumes", log);
    } else if service.text(KEY).as_deref() == Some("viewer") {
        sockets.for_each(|mount| VIEWER_SOURCE.clone_into(&mut mount.source));
    }
}

/// Validates a subpath within a volume or image.
fn parse_subpath(text: &str) -> Result<String, ValueError> {
    let mut parts = text.split('/').filter(|part| !matches!(*part, "" | "."));
    match text.starts_with('/') || parts.any(|part| part == "..") {
        true => {
            Err(ValueError::invalid("subpath", text, "a relative path such as a/b, without \"..\""))
        }
        false => Ok(text.to_owned()),
    }
}

fn read_mount(names: &ProjectIndex<'_>, mut section: Section<'_>, log: &mut Log) -> Option<Mount> {
    let kind = section.parsed("type", log, mount_type);
    let is_bind = kind == Some(MountType::Bind);
    let place = section.location_of("source").unwrap_or(section.location());
    let source = section.text("source").unwrap_or_default();
    if is_bind && path::is_windows(&source) {
        let rule =
            "is a Windows path; use a path on the node, or ./DIR relative to the compose file";
        log.error(place, format!("{}: {source} {rule}", section.path()));
    }
    if kind == Some(MountType::Image) && source.is_empty() {
        log.error(
            section.location(),
            format!("{}: an image mount requires a source image", section.path()),
        );
    }

    let mut mount = Mount {
        target: section.text("target").unwrap_or_default(),
        read_only: section.flag("read_only").unwrap_or(false),
        ..Mount::default()
    };
    if kind == Some(MountType::Volume) && source.is_empty() {
        mount.disposable = section.flag("x-shoal-disposable").unwrap_or(false);
    }
    set_source(names, kind, source, &mut mount);
    read_extensions(&mut section, is_bind, &mut mount, log);

    read_bind_options(&mut section, is_bind, &mut mount, log);
    read_volume_options(&mut section, &mut mount, log);
    read_image_options(&mut section, &mut mount, log);
    read_tmpfs_options(&mut section, &mut mount, log);

    // `consistency` only applies to VMs that share a directory with the host.
    section.ignore(&["consistency"]);
    section.finish(log);
    mount.set_type(kind?);
    Some(mount)
}

fn mount_type(text: &str) -> Result<MountType, String> {
    match text {
        "volume" => Ok(MountType::Volume),
        "bind" => Ok(MountType::Bind),
        "tmpfs" => Ok(MountType::Tmpfs),
        "image" => Ok(MountType::Image),
        other => {
            Err(format!("unsupported mount type {other:?}: expected volume, bind, tmpfs or image"))
        }
    }
}

/// Sets the mount's source, and the properties that follow from it.
fn set_source(
    names: &ProjectIndex<'_>,
    kind: Option<MountType>,
    source: String,
    mount: &mut Mount,
) {
    match kind {
        Some(MountType::Bind) => mount.source = source,
        Some(MountType::Image) => {
            mount.source = source;
            // Image mounts are always read-only, as in Docker, because other containers use the
            // same files.
            mount.read_only = true;
        }
        Some(MountType::Volume) => {
            if let Some(volume) = names.volumes.get(&source) {
                mount.source.clone_from(&volume.name);
                volume.policy.apply(mount);
                mount.external = volume.options.is_none();
                mount.volume.clone_from(&volume.options);
            }
        }
        Some(MountType::Tmpfs) | None => {}
    }
}

/// Converts the `x-shoal-` keys of a bind mount, and rejects them on any other mount.
fn read_extensions(section: &mut Section<'_>, is_bind: bool, mount: &mut Mount, log: &mut Log) {
    if is_bind {
        DataPolicy::read(section, log).apply(mount);
        // `project_bind_mounts` reads this key. Other host paths are never copied.
        section.ignore(&["x-shoal-live"]);
        // Converted after all services, on which it depends.
        section.ignore(&["x-shoal-backup"]);
    } else {
        for key in DataPolicy::KEYS.into_iter().chain(["x-shoal-backup"]) {
            section.reject(key, "is only valid for a bind mount or a top-level volume", log);
        }
        section.reject("x-shoal-live", "is only valid for a bind mount", log);
    }
}

fn read_bind_options(section: &mut Section<'_>, is_bind: bool, mount: &mut Mount, log: &mut Log) {
    let Some(mut bind) = section.subsection("bind") else { return };
    mount.propagation = bind.text("propagation").unwrap_or_default();
    mount.create_host_path = bind.flag("create_host_path").unwrap_or(is_bind);
    let recursive = bind.parsed("recursive", log, |text| match text {
        "enabled" | "readonly" => Ok(String::new()),
        "disabled" | "writable" => Ok(text.to_owned()),
        _ => Err("expected enabled, disabled, writable or readonly"),
    });
    mount.recursive = recursive.unwrap_or_default();
    mount.relabel = bind.text("selinux").unwrap_or_default();
    bind.finish(log);
}

fn read_volume_options(section: &mut Section<'_>, mount: &mut Mount, log: &mut Log) {
    let Some(mut volume) = section.subsection("volume") else { return };
    mount.no_copy = volume.flag("nocopy").unwrap_or(false);
    mount.subpath = volume.parsed("subpath", log, parse_subpath).unwrap_or_default();
    let labels: Vec<(String, String)> = volume.labels("labels");
    if !labels.is_empty() && !mount.external {
        mount.volume.get_or_insert_default().labels.extend(labels);
    }
    volume.finish(log);
}

fn read_image_options(section: &mut Section<'_>, mount: &mut Mount, log: &mut Log) {
    let Some(mut image) = section.subsection("image") else { return };
    mount.subpath = image
        .parsed("subpath", log, |text| parse_subpath(text.trim_start_matches('/')))
        .unwrap_or_default();
    image.finish(log);
}

fn read_tmpfs_options(section: &mut Section<'_>, mount: &mut Mount, log: &mut Log) {
    let Some(mut tmpfs) = section.subsection("tmpfs") else { return };
    mount.tmpfs_size_bytes = tmpfs.parsed("size", log, bytes).unwrap_or(0);
    let path = tmpfs.key_path("mode");
    if let Some(node) = tmpfs.take("mode") {
        let is_number = matches!(node.value, Value::Number(_));
        match number::file_mode(node.as_text().unwrap_or_default(), is_number) {
            Ok(mode) => mount.tmpfs_mode = mode,
            Err(rule) => log.error(node.location, format!("{path}: {rule}")),
        }
    }
    tmpfs.finish(log);
}
