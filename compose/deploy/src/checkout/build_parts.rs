//! Hashes the inputs of a build so that two stacks can compare them.
//!
//! The hashes leave out the names of images and caches, which differ between stacks. Each part has its
//! own, so that an error can name what differs without showing a value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_proto::v1::BuildSpec;

use super::context::Context;
use super::tree::Listing;
use crate::build::Job;

/// Hashes by description. See `SourceBuild.parts`.
pub(super) type Parts = BTreeMap<String, String>;

/// Returns the parts of `job`, whose directory contexts have `files`.
pub(super) fn hash(job: &Job<Context>, files: &BTreeMap<String, Arc<Listing>>) -> Parts {
    let mut parts = Parts::new();
    for (name, context) in &job.contexts {
        let description = if name.is_empty() { "files".into() } else { format!("context {name}") };
        let digest: [u8; 32] = match context {
            Context::Url(url) => Sha256::digest(url).into(),
            // The image of another service has the stack's name before its digest.
            Context::Image(image) => {
                Sha256::digest(image.rsplit('@').next().unwrap_or(image)).into()
            }
            Context::Dir { .. } => files.get(name).map_or([0; 32], |listing| listing.digest),
        };
        parts.insert(description, hex::encode(digest));
    }

    let mut add = |name: String, value: &[u8]| {
        parts.insert(name, hex::encode(Sha256::digest(value)));
    };
    let mut spec = job.spec.clone();
    for (name, value) in std::mem::take(&mut spec.args) {
        add(format!("argument {name}"), value.as_bytes());
    }
    for (name, value) in std::mem::take(&mut spec.labels) {
        add(format!("label {name}"), value.as_bytes());
    }
    add("Dockerfile".into(), spec.dockerfile.take().unwrap_or_default().as_bytes());
    add("target".into(), std::mem::take(&mut spec.target).as_bytes());
    let platforms = spec.platforms.drain(..);
    let platforms = platforms.flat_map(|platform| platform.encode_length_delimited_to_vec());
    add("platforms".into(), &Vec::from_iter(platforms));
    if !spec.secrets.is_empty() {
        // Like the build cache, the hash ignores their values.
        let ids = Vec::from_iter(spec.secrets.drain(..).map(|secret| secret.id));
        add("secrets".into(), ids.join("\n").as_bytes());
    }

    let unnamed = BuildSpec {
        context: None,
        additional_contexts: BTreeMap::new(),
        tags: Vec::new(),
        stack: String::new(),
        cache_from: Vec::new(),
        cache_to: Vec::new(),
        ..spec
    };
    add("other settings".into(), &unnamed.encode_to_vec());
    parts
}

/// Returns the descriptions of the parts that differ.
pub(super) fn differences<'a>(left: &'a Parts, right: &'a Parts) -> Vec<&'a str> {
    let names: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
    let different = names.into_iter().filter(|name| left.get(*name) != right.get(*name));
    different.map(String::as_str).collect()
}
