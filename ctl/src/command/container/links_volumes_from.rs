//! Implements `--volumes-from` and `--link`.

use clap::Args;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{
    ContainerMountInfo, ContainerSpec, InspectContainerRequest, Mount, MountType,
};
use shoal_rpc::client::Transport;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::inspect_container;

/// Flags that refer to other containers by name or ID.
#[derive(Debug, Clone, Args)]
pub(super) struct ContainerRefs {
    /// Mount volumes from another container on this node (CONTAINER[:ro])
    #[arg(long, value_name = "CONTAINER")]
    volumes_from: Vec<String>,
    /// Add an alias for another container (CONTAINER[:ALIAS]). Names on a shared network resolve
    /// without a link
    #[arg(long, value_name = "CONTAINER")]
    link: Vec<String>,
}

impl ContainerRefs {
    /// Adds the inherited mounts and the links to `spec`.
    ///
    /// # Errors
    ///
    /// Returns an error if a container does not exist or a mode is invalid.
    pub(super) async fn apply(
        &self,
        client: &mut ContainersClient<Transport>,
        spec: &mut ContainerSpec,
    ) -> Result<(), Status> {
        for text in &self.volumes_from {
            let (name, modes) = text.split_once(':').unwrap_or((text, "rw"));
            if !modes.split(',').all(|mode| ["ro", "rw", "z", "Z"].contains(&mode)) {
                let message =
                    format!("--volumes-from {text}: the mode must be one of ro, rw, z and Z");
                return Err(Status::invalid_argument(message));
            }
            let read_only = modes.split(',').any(|mode| mode == "ro");
            inherit_mounts(client, spec, name, read_only).await?;
        }
        for text in &self.link {
            let (name, alias) = text.split_once(':').unwrap_or((text, text));
            let found = inspect_container(client, name).await?.summary.unwrap_or_default();
            spec.links.push(format!("{alias}={}", found.name));
        }
        Ok(())
    }
}

/// Adds the mounts of container `name` to `spec`, skipping targets that are already in use.
///
/// # Errors
///
/// Returns an error if there is no such container on this node.
pub(super) async fn inherit_mounts(
    client: &mut ContainersClient<Transport>,
    spec: &mut ContainerSpec,
    name: &str,
    read_only: bool,
) -> Result<(), Status> {
    let mut request =
        Request::new(InspectContainerRequest { container: name.to_owned(), sizes: false });
    request.metadata_mut().insert("shoal-only-here", MetadataValue::from_static("yes"));
    for info in client.inspect_container(request).await?.into_inner().mounts {
        let is_taken = spec.mounts.iter().any(|own| own.target == info.target);
        spec.mounts.extend(mount(info, read_only).filter(|_| !is_taken));
    }
    Ok(())
}

/// Converts another container's mount for reuse. Returns `None` unless it is a volume or bind
/// mount.
fn mount(info: ContainerMountInfo, read_only: bool) -> Option<Mount> {
    let (kind, source) = match info.r#type.as_str() {
        "volume" => (MountType::Volume, info.name),
        "bind" => (MountType::Bind, info.source),
        _ => return None,
    };
    Some(Mount {
        r#type: kind.into(),
        source,
        target: info.target,
        read_only: info.read_only || read_only,
        subpath: info.subpath,
        // A read-only request also applies to submounts.
        recursive: Some(info.recursive)
            .filter(|how| !read_only || how != "writable")
            .unwrap_or_default(),
        // Do not populate an inherited volume from the image, even if it is empty.
        no_copy: true,
        inherited: !info.by_name,
        ..Mount::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherits_volumes_by_name() {
        let info = |kind: &str| ContainerMountInfo {
            r#type: kind.to_owned(),
            name: "data".to_owned(),
            source: "/srv".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            subpath: "part".to_owned(),
            recursive: "disabled".to_owned(),
            by_name: true,
        };
        let volume = mount(info("volume"), false).unwrap();
        assert_eq!((volume.source.as_str(), volume.no_copy), ("data", true));
        assert!(!volume.inherited, "a named volume must not be removed with either container");
        let bind = mount(info("bind"), true).unwrap();
        assert_eq!((bind.source.as_str(), bind.read_only), ("/srv", true));
        assert_eq!(
            (&*volume.subpath, &*bind.recursive),
            ("part", "disabled"),
            "mount restrictions must be inherited"
        );
        assert!(mount(info("tmpfs"), false).is_none());
    }
}
