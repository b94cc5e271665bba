//! Finds the base images that neither the building node nor a registry has, but another node does.
//!
//! A build may run on any manager, because the leader changes. Only a manager's digest is used: a
//! worker could otherwise choose what other nodes run. The builder fetches the digest from its peers,
//! and checks the image's owners as in any pull.

use shoal_proto::spec::image_name;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::{BuildContext, InspectImageRequest, ResolveImageRequest};
use shoal_rpc::client::Client;
use tonic::Status;

use super::{Job, referenced_images};
use crate::pin_images::{Holder, find_holders};

/// Maximum number of base images of one build that are looked up.
const MAX_LOOKUPS: usize = 16;

/// The base images of a build that only other nodes have.
#[derive(Debug, Default)]
pub struct PeerBases {
    /// A line for the log about each image that the build takes from a manager.
    pub notes: Vec<String>,
    /// Why the build cannot use the other images.
    obstacles: Vec<String>,
}

/// The decision that follows from the nodes that have a base image.
#[derive(Debug, PartialEq, Eq)]
enum Choice<'a> {
    Use(&'a Holder),
    /// The managers have different images under the name.
    Ambiguous(&'a Holder, &'a Holder),
    OnlyOnWorker(&'a Holder),
    Nowhere,
}

impl PeerBases {
    /// Points the spec of `job` at the digests that managers have for the images which `builder`
    /// cannot get by name. `cluster` must reach every node.
    pub async fn pin<C>(cluster: &Client, builder: &Client, job: &mut Job<C>) -> Self {
        let mut bases = Self::default();
        if job.spec.pull {
            return bases;
        }

        // The builder asks its peers for a name that has a digest.
        let tags = referenced_images(job).into_iter().filter(|name| !name.contains('@'));
        for name in tags.take(MAX_LOOKUPS) {
            let tag = image_name::with_default_tag(&name);
            if is_available(builder.clone(), &tag).await {
                continue;
            }
            if let Some(pinned) = bases.decide(&tag, &find_holders(cluster, &tag).await) {
                let context = BuildContext { source: Some(Source::Image(pinned)) };
                job.spec.additional_contexts.insert(name, context);
            }
        }
        bases
    }

    /// Returns the name with which the build fetches `tag`, or records why there is none.
    fn decide(&mut self, tag: &str, holders: &[Holder]) -> Option<String> {
        match choose(holders) {
            Choice::Use(Holder { node, digest, .. }) => {
                self.notes.push(format!("Using the base image {tag} of {node}"));
                return Some(format!("{tag}@{digest}"));
            }
            Choice::Ambiguous(first, second) => self.obstacles.push(format!(
                "the managers {} and {} have different images named {tag}: remove one, or write a \
                 digest in the Dockerfile",
                first.node, second.node
            )),
            Choice::OnlyOnWorker(Holder { node, digest, .. }) => self.obstacles.push(format!(
                "only the worker {node} has {tag}: load it on a manager, or write {tag}@{digest} \
                 in the Dockerfile"
            )),
            Choice::Nowhere => {}
        }
        None
    }

    /// Adds the nodes that have a missing image to the first line of the build's `error`.
    #[must_use]
    pub fn explain(&self, error: Status) -> Status {
        if self.obstacles.is_empty() {
            return error;
        }
        let cause = error.message().lines().next().unwrap_or_default();
        let message = format!("{cause}; {}", self.obstacles.join("; "));
        Status::with_details(error.code(), message, error.details().to_vec().into())
    }
}

/// Returns whether `builder` has the image `tag`, or can resolve it at its registry.
async fn is_available(mut builder: Client, tag: &str) -> bool {
    let local = InspectImageRequest { image: tag.to_owned() };
    let remote = ResolveImageRequest { reference: tag.to_owned(), ..Default::default() };
    builder.images.inspect_image(local).await.is_ok()
        || builder.images.resolve_image(remote).await.is_ok()
}

fn choose(holders: &[Holder]) -> Choice<'_> {
    let mut managers = holders.iter().filter(|holder| holder.is_manager);
    let Some(first) = managers.next() else {
        return holders.first().map_or(Choice::Nowhere, Choice::OnlyOnWorker);
    };
    match managers.find(|other| other.digest != first.digest) {
        Some(other) => Choice::Ambiguous(first, other),
        None => Choice::Use(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_digest_on_which_the_managers_agree_is_used() {
        for (nodes, pinned, explanation) in [
            (&[][..], None, "failed\noutput"),
            (&[("m2", "a"), ("m3", "a"), ("w1", "b")], Some("base:1@a"), "failed\noutput"),
            (&[("m2", "a"), ("m3", "b")], None, "failed; the managers m2 and m3 have different"),
            (&[("w1", "b")], None, "failed; only the worker w1 has base:1: load it on a manager"),
        ] {
            let holders = nodes.iter().map(|(node, digest): &(&str, &str)| Holder {
                node: (*node).to_owned(),
                is_manager: node.starts_with('m'),
                digest: (*digest).to_owned(),
                is_local: true,
            });
            let mut bases = PeerBases::default();
            assert_eq!(bases.decide("base:1", &Vec::from_iter(holders)).as_deref(), pinned);

            let error = bases.explain(Status::unavailable("failed\noutput"));
            assert!(error.message().starts_with(explanation), "{error}");
            assert_eq!(error.code(), tonic::Code::Unavailable);
        }
    }
}
