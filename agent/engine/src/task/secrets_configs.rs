//! Injects secrets, configs and project files into a container as files or environment variables.
//! Also used for standalone containers modeled on a task.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::Path;

use anyhow::anyhow;
use oci_spec::image::ImageConfiguration;
use oci_spec::runtime::Mount;
use prost::Message;
use shoal_image::Snapshot;
use shoal_proto::spec::size::MAX_STRING_BYTES;
use shoal_proto::spec::template::expand;
use shoal_proto::v1::{ContainerSpec, FileTree, Payload, PayloadKind, PayloadReference, Task};
use shoal_runtime::{IdRange, spec};

use super::template::TaskContext;
use super::{file_copies, mount_changes, project_files};
use crate::container::secret_config_paths::{resolve_target, target};
use crate::container::{blocking, rootfs};
use crate::node::Node;
use crate::volume::FileImage;

/// Bind mount options. As in Docker there is no `noexec`, so the file mode decides whether a file
/// is executable.
const READ_ONLY: [&str; 5] = ["bind", "rprivate", "ro", "nosuid", "nodev"];
const READ_WRITE: [&str; 5] = ["bind", "rprivate", "rw", "nosuid", "nodev"];
/// Default file mode, as in Docker.
const DEFAULT_MODE: u32 = 0o444;

/// Callback that returns a referenced secret or config.
pub(crate) type PayloadSource<'a> = &'a dyn Fn(&PayloadReference) -> anyhow::Result<Payload>;

/// Resolves the container's UID and GID if any file or project volume needs them as its default owner.
pub(crate) async fn user(
    node: &Node,
    container: &ContainerSpec,
    image: &ImageConfiguration,
    snapshot: &Snapshot,
) -> (u32, u32) {
    let needs_owner = |used: &PayloadReference| {
        let is_file = used.env.is_empty() && used.kind() != PayloadKind::Files;
        let lacks_owner = is_file && (used.uid.is_none() || used.gid.is_none());
        lacks_owner || used.merge || !used.image.is_empty()
    };
    if !container.payloads.iter().any(needs_owner) {
        return (0, 0);
    }

    let image_user = image.config().as_ref().and_then(|image| image.user().clone());
    let user = Some(container.user.clone()).filter(|user| !user.is_empty()).or(image_user);
    let runtime = node.runtime.clone();
    let rootfs = rootfs(snapshot.clone());
    let found = blocking(move || runtime.resolve_user(&rootfs, &user.unwrap_or_default())).await;
    // An unknown user is reported when the container starts.
    found.unwrap_or_default()
}

/// Looks up a payload that the managers have sent for this node's tasks.
pub(super) fn assigned_payload(node: &Node, used: &PayloadReference) -> anyhow::Result<Payload> {
    node.payloads.get(&used.payload_id).ok_or_else(|| {
        anyhow!("{} {} is not on this node: the managers have not sent it", used.kind(), used.name)
    })
}

/// Writes the container's payload files, sets its payload variables and returns the mounts. `user`
/// is the container's user, and `range` its host ID mapping.
///
/// # Errors
///
/// Returns an error if a payload is unavailable, is not valid text for a variable, or has an
/// invalid target or owner.
pub(crate) fn inject(
    node: &Node,
    task: &Task,
    container: &mut ContainerSpec,
    user: (u32, u32),
    range: Option<IdRange>,
    source: PayloadSource<'_>,
) -> anyhow::Result<Vec<Mount>> {
    let dir = node.payloads.task_dir(&task.id);
    let mut mounts = Vec::new();
    let mut secret_env = String::new();

    for (number, used) in
        container.payloads.clone().iter().enumerate().filter(|(_, used)| !used.merge)
    {
        let data = data(node, task, used, source)?;
        if !used.env.is_empty() {
            let entry = format!("{}={}", used.env, text_of(used, data)?);
            // The spec's environment is saved with the container, so secrets go to a file on the
            // tmpfs instead. So do templates, which may include secrets.
            let spec = source(used)?.spec.unwrap_or_default();
            match spec.kind() == PayloadKind::Secret || spec.is_template {
                true => secret_env.extend([entry.as_str(), "\0"]),
                false => container.env.push(entry),
            }
            continue;
        }

        let what = format!("{} {}", used.kind(), used.name);
        let target = target(used);

        // `file_images::create_copies` has written these files.
        if !used.image.is_empty() {
            let path = FileImage::copy_path(&node.copies_dir(&task.id).join(number.to_string()));
            mounts.push(spec::mount("bind", &path, &target, &READ_ONLY)?);
            continue;
        }

        if used.kind() == PayloadKind::Files {
            let path = file_copies::path(node, &task.id, number, used);
            let data = file_copies::newer_files(node, task, used).unwrap_or(data);
            write_project_files(used, &data, &path, range)?;
            let options = if used.writable { READ_WRITE } else { READ_ONLY };
            mounts.push(spec::mount("bind", &path, &target, &options)?);
            continue;
        }

        let path = dir.join(number.to_string());
        let owner = owner(used, user, range)?;
        let mode = if used.mode == 0 { DEFAULT_MODE } else { used.mode };
        write(&path, &data, owner, mode)
            .map_err(|error| anyhow!("{what}: cannot write {}: {error}", path.display()))?;
        mounts.push(spec::mount("bind", &path, &target, &READ_ONLY)?);
    }

    if !secret_env.is_empty() {
        let path = node.payloads.env_file(&task.id);
        write(&path, secret_env.as_bytes(), (0, 0), 0o600)
            .map_err(|error| anyhow!("cannot write {}: {error}", path.display()))?;
    }
    Ok(mounts)
}

/// Unpacks the encoded project files in `data` to `path`.
fn write_project_files(
    used: &PayloadReference,
    data: &[u8],
    path: &Path,
    range: Option<IdRange>,
) -> anyhow::Result<()> {
    let tree = FileTree::decode(data)
        .map_err(|error| anyhow!("invalid project files for {}: {error}", used.target))?;

    // A container that is started again keeps what it has written.
    let original = mount_changes::original(path);
    if original.exists() {
        return Ok(());
    }

    let written = tokio::task::block_in_place(|| {
        project_files::write(&tree, path, range)?;
        if used.writable { project_files::write(&tree, &original, None) } else { Ok(()) }
    });
    written.map_err(|error| anyhow!("cannot write {}: {error}", path.display()))
}

/// Converts payload data to an environment variable value.
fn text_of(used: &PayloadReference, data: Vec<u8>) -> anyhow::Result<String> {
    let reason = match String::from_utf8(data) {
        // Two more bytes for `=` and the terminator.
        Ok(text) if used.env.len() + text.len() + 2 > MAX_STRING_BYTES => "it exceeds 128 KiB",
        Ok(text) if !text.contains('\0') => return Ok(text),
        _ => "it is not valid text",
    };
    let kind = used.kind();
    let name = &used.name;
    let variable = &used.env;
    Err(anyhow!(
        "{kind} {name} cannot be used as variable {variable}: {reason}; mount it as a file"
    ))
}

/// Returns the host UID and GID for an injected file.
fn owner(
    used: &PayloadReference,
    user: (u32, u32),
    range: Option<IdRange>,
) -> anyhow::Result<(u32, u32)> {
    let (uid, gid) = (used.uid.unwrap_or(user.0), used.gid.unwrap_or(user.1));
    match range {
        None => Ok((uid, gid)),
        Some(range) if uid < range.count && gid < range.count => {
            Ok((range.uid.saturating_add(uid), range.gid.saturating_add(gid)))
        }
        Some(range) => Err(anyhow!(
            "{} {}: owner {uid}:{gid} is outside the container's user namespace, which has {} IDs",
            used.kind(),
            used.name,
            range.count
        )),
    }
}

fn write(path: &Path, data: &[u8], owner: (u32, u32), mode: u32) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o711).create(dir)?;
    }
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(data)?;
    chown(path, Some(owner.0), Some(owner.1))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Returns a payload's content, expanding it if it is a template.
fn data(
    node: &Node,
    task: &Task,
    used: &PayloadReference,
    source: PayloadSource<'_>,
) -> anyhow::Result<Vec<u8>> {
    let payload = source(used)?;
    if !payload.spec.as_ref().is_some_and(|spec| spec.is_template) {
        return Ok(payload.data);
    }
    let what = format!("{} {}", used.kind(), used.name);
    let text = String::from_utf8(payload.data)
        .map_err(|_| anyhow!("{what} cannot be a template: it is not valid UTF-8"))?;
    let another = |kind: PayloadKind, name: &str| text_by_name(task, kind, name, source);
    let context = TaskContext { node, task, payload: Some(&another) };
    expand(&text, &context).map(String::into_bytes).map_err(|error| anyhow!("{what}: {error}"))
}

/// Returns the text of another of the task's payloads, by name or target, for use in a template.
fn text_by_name(
    task: &Task,
    kind: PayloadKind,
    name: &str,
    source: PayloadSource<'_>,
) -> anyhow::Result<String> {
    let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let matches = |used: &&PayloadReference| {
        used.kind() == kind && (used.name == name || target(used) == resolve_target(kind, name))
    };
    let used = container.and_then(|container| container.payloads.iter().find(matches));
    let used = used.ok_or_else(|| anyhow!("the task has no access to {kind} {name:?}"))?;
    String::from_utf8(source(used)?.data).map_err(|_| anyhow!("{kind} {name} is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn reference(kind: PayloadKind, target: &str) -> PayloadReference {
        PayloadReference {
            kind: kind.into(),
            name: "key".to_owned(),
            target: target.to_owned(),
            uid: Some(33),
            gid: Some(34),
            ..PayloadReference::default()
        }
    }

    #[test]
    fn resolves_secret_and_config_targets() {
        use PayloadKind::{Config, Secret};
        for (kind, written, expected) in [
            (Secret, "", "/run/secrets/key"),
            (Secret, "a/b", "/run/secrets/a/b"),
            (Secret, "../x", "/run/x"),
            (Secret, "/etc//./key", "/etc/key"),
            (Config, "", "/key"),
            (Config, "etc/app.conf", "/etc/app.conf"),
            (Config, "../../..", "/"),
        ] {
            assert_eq!(target(&reference(kind, written)), Path::new(expected), "{written}");
        }
    }

    #[test]
    fn maps_file_owner_into_user_namespace() {
        let used = reference(PayloadKind::Secret, "");
        let range = |count| Some(IdRange { uid: 1000, gid: 5000, count });
        assert_eq!(owner(&used, (7, 8), None).unwrap(), (33, 34));
        assert_eq!(owner(&used, (7, 8), range(35)).unwrap(), (1033, 5034));
        let users = PayloadReference { gid: None, ..used.clone() };
        assert_eq!(
            owner(&users, (7, 8), None).unwrap(),
            (33, 8),
            "defaults to the container's group"
        );
        let error = owner(&used, (7, 8), range(34)).unwrap_err().to_string();
        assert!(error.contains("secret key") && error.contains("33:34"), "{error}");
    }

    #[test]
    fn rejects_binary_data_as_variable() {
        let used =
            PayloadReference { env: "LEVEL".to_owned(), ..reference(PayloadKind::Config, "") };
        assert_eq!(text_of(&used, b"debug\n".to_vec()).unwrap(), "debug\n");
        for data in [b"a\0b".to_vec(), vec![0xff, 0xfe], vec![b'a'; MAX_STRING_BYTES]] {
            let error = text_of(&used, data).unwrap_err().to_string();
            assert!(error.contains("config key") && error.contains("LEVEL"), "{error}");
        }
    }

    #[test]
    fn overwrites_file_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("task/0");
        let own = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        for (data, mode) in [("longer", 0o640), ("short", 0o444)] {
            write(&path, data.as_bytes(), own, mode).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), data);
            let found = fs::metadata(&path).unwrap();
            assert_eq!((found.mode() & 0o7777, found.uid(), found.gid()), (mode, own.0, own.1));
        }
    }
}
