//! Takes the images of a commit from the stack that a source follows, in place of building them.

use shoal_compose::Stack;
use shoal_proto::v1::{
    GitRelease, ImageOrigin, ListNodesRequest, ReplicateImageRequest, SourceBuild, TagImageRequest,
};
use shoal_rpc::client::Client;
use tonic::Status;

use super::build_parts::{self, Parts};

/// The images that another stack has deployed for a commit.
pub struct Promotion {
    /// The commit's images.
    pub release: GitRelease,
    /// The services that may be built if their builds differ.
    pub rebuild: Vec<String>,
    /// A client that may read the other stack's images, as the source itself may not.
    pub admin: Client,
}

impl Promotion {
    /// Returns the digests of all images.
    pub(super) fn digests(&self) -> Vec<String> {
        let built = self.release.builds.iter().map(|build| &build.digest);
        built.chain(self.release.pulled.values()).cloned().collect()
    }

    /// Removes the builds for which the other stack has found an image in a registry.
    pub(super) fn drop_pulled_builds(&self, stack: &mut Stack) {
        stack.builds.retain(|build| {
            let tested = self.release.builds.iter().find(|tested| tested.service == build.name);
            !(build.only_missing && tested.is_some_and(|tested| tested.digest.is_empty()))
        });
    }

    /// Returns the digest of the tested image for a build with `parts`, or `None` if it may be built.
    /// `services` are those of `stack` that have this build.
    ///
    /// # Errors
    /// Fails if the build would differ from the tested one.
    pub(super) fn select(
        &self,
        stack: &str,
        services: &[String],
        parts: &Parts,
    ) -> Result<Option<&str>, Status> {
        let built = || self.release.builds.iter().filter(|tested| !tested.digest.is_empty());
        let counterpart = built().find(|tested| services.contains(&tested.service));
        // A stack records no inputs for an image that its pull policy has let it keep.
        let is_equal = |tested: &&SourceBuild| tested.parts.is_empty() || tested.parts == *parts;
        let equal = counterpart.filter(is_equal).or(built().find(|tested| tested.parts == *parts));
        if let Some(tested) = equal {
            return Ok(Some(&tested.digest));
        }
        if services.iter().any(|service| self.rebuild.contains(service)) {
            return Ok(None);
        }

        let other = &self.release.stack;
        let service = services.first().map_or("", String::as_str);
        let cause = match counterpart {
            Some(tested) => format!(
                "its build would differ from that of {other} in: {}",
                build_parts::differences(&tested.parts, parts).join(", ")
            ),
            None => format!("{other} has not built it"),
        };
        Err(Status::failed_precondition(format!(
            "service {service} cannot run the tested image, because {cause}; give both stacks the \
             same build, or allow an untested one with \"ctl stack source update {stack} --rebuild \
             {service}\""
        )))
    }

    /// Copies the image `digest` to this node, and makes the stack that `tag` is named after one of its
    /// owners. The leader must have checked that the source may assign `tag`.
    ///
    /// # Errors
    /// Fails temporarily if no reachable node has the image.
    pub(super) async fn adopt(&self, tag: &str, digest: &str) -> Result<(), Status> {
        let nodes = self.admin.list(ListNodesRequest::default()).await?;
        let mut platforms = Vec::new();
        for platform in nodes.into_iter().filter_map(|node| node.description?.platform) {
            if !platforms.contains(&platform) {
                platforms.push(platform);
            }
        }

        let lost = |error: Status| {
            let (other, cause) = (&self.release.stack, error.message());
            Status::unavailable(format!(
                "cannot get the image {digest} of {other}: {cause}; if it is lost, sync {other} \
                 to build it again (\"ctl stack sync {other}\")"
            ))
        };
        let copy = ReplicateImageRequest {
            reference: format!("{tag}@{digest}"),
            origin: ImageOrigin::Local.into(),
            platforms,
            ..ReplicateImageRequest::default()
        };
        let mut images = self.admin.images.clone();
        images.replicate_image(copy).await.map_err(lost)?;

        let name = tag.to_owned();
        let request = TagImageRequest { image: digest.to_owned(), name, ..Default::default() };
        images.tag_image(request).await.map(drop).map_err(lost)
    }
}
