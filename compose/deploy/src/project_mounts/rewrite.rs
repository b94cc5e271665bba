//! Replaces the bind mount of a project path with the mount or copy that delivers it.

use shoal_compose::ProjectPath;
use shoal_proto::v1::{
    ContainerSpec, Mount, MountType, PayloadKind, PayloadReference, PayloadSpec, SourceMount,
    StackPayload, StackSpec, StackVolume, VolumeOptions, VolumeReplicas,
};
use shoal_proto::volume::file_copy::disposable_annotation;

use super::is_mount_of;

/// Rewrites the mount of `path` as `record` says. A copy without `files` is already in the cluster.
pub(super) fn apply(
    spec: &mut StackSpec,
    path: &ProjectPath,
    record: &SourceMount,
    files: Option<Vec<u8>>,
) {
    if !record.volume.is_empty() {
        mount_volume(spec, path, record);
        if !record.digest.is_empty() {
            copy(spec, path, record, files);
        }
    } else if !record.host_path.is_empty() {
        bind_to_node(spec, path, record);
    } else {
        copy(spec, path, record, files);
    }
}

fn container_mut<'a>(spec: &'a mut StackSpec, path: &ProjectPath) -> Option<&'a mut ContainerSpec> {
    spec.services.get_mut(path.service)?.spec.as_mut()?.task.as_mut()?.container.as_mut()
}

fn bind_to_node(spec: &mut StackSpec, path: &ProjectPath, record: &SourceMount) {
    let Some(container) = container_mut(spec, path) else { return };
    for mount in container.mounts.iter_mut().filter(|mount| is_mount_of(mount, path)) {
        mount.source.clone_from(&record.host_path);
        mount.node_id.clone_from(&record.node_id);
    }
    if !record.digest.is_empty() {
        container
            .annotations
            .insert(format!("shoal.mounted:{}", path.target), record.digest.clone());
    }
}

fn mount_volume(spec: &mut StackSpec, path: &ProjectPath, record: &SourceMount) {
    let Some(container) = container_mut(spec, path) else { return };
    for mount in container.mounts.iter_mut().filter(|mount| is_mount_of(mount, path)) {
        // Like a bind mount, the volume hides the image's files and is shared by the replicas.
        let replicas = match mount.replicas() {
            VolumeReplicas::Unspecified => VolumeReplicas::Shared,
            chosen => chosen,
        };
        *mount = Mount {
            r#type: MountType::Volume.into(),
            source: record.volume.clone(),
            target: path.target.clone(),
            subpath: record.subpath.clone(),
            create_host_path: !record.subpath.is_empty() && !record.is_file,
            read_only: mount.read_only,
            disposable: mount.disposable && !mount.read_only,
            no_copy: true,
            replicas: replicas.into(),
            volume: Some(VolumeOptions::default()),
            ..Mount::default()
        };
    }

    if !spec.volumes.iter().any(|volume| volume.name == record.volume) {
        spec.volumes.push(StackVolume {
            key: record.volume.clone(),
            name: record.volume.clone(),
            options: Some(VolumeOptions::default()),
            ..StackVolume::default()
        });
    }
}

fn copy(spec: &mut StackSpec, path: &ProjectPath, record: &SourceMount, files: Option<Vec<u8>>) {
    let Some(container) = container_mut(spec, path) else { return };
    let key = &record.digest;
    let kind = PayloadKind::Files.into();
    let writable = !record.read_only && record.volume.is_empty();
    if writable && container.mounts.iter().any(|mount| is_mount_of(mount, path) && mount.disposable)
    {
        container.annotations.insert(disposable_annotation(&path.target), "true".to_owned());
    }

    container.mounts.retain(|mount| !is_mount_of(mount, path));
    container.payloads.push(PayloadReference {
        kind,
        payload_id: key.clone(),
        name: key.clone(),
        target: path.target.clone(),
        writable,
        merge: !record.volume.is_empty(),
        ..PayloadReference::default()
    });

    if !spec.payloads.iter().any(|payload| payload.key == *key) {
        spec.payloads.push(StackPayload {
            key: key.clone(),
            spec: Some(PayloadSpec { kind, name: key.clone(), ..PayloadSpec::default() }),
            external: false,
            keep_data: files.is_none(),
            data: files.unwrap_or_default(),
        });
    }
}
