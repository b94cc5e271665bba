//! Hashes everything that a sync reads, so that a commit that changes none of it is not deployed.
//!
//! Stored values and the commit's ID count through what the project makes of them.

use std::io;
use std::os::unix::ffi::OsStrExt;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::{ServiceBuild, Stack};

use super::builds::ListedJob;
use super::tree::Tree;
use super::{Checkout, context};
use crate::ProjectSource;

/// Returns the hash of the inputs of `stack`, or `None` if they exceed the limits of a deploy.
/// `images` has the digests that a source takes from the stack that it follows, or else those of the
/// images with `pull_policy: always`.
pub(super) fn hash(checkout: &Checkout, stack: &Stack, images: &[String]) -> Option<String> {
    let mut inputs = Inputs(Sha256::new());
    inputs.add(stack.spec.encode_to_vec());
    images.iter().for_each(|digest| inputs.add(digest));
    for file in checkout.compose_files().into_iter().chain(checkout.env_files()) {
        inputs.add(&file.path);
        inputs.add(file.text.as_bytes());
    }
    for (path, text) in &stack.texts {
        inputs.add(path);
        inputs.add(text);
    }

    let payloads = stack.files.iter().map(|file| &file.path);
    let mut paths: Vec<&String> = stack.paths.iter().map(|mount| &mount.path).collect();
    paths.extend(payloads);
    paths.sort();
    paths.dedup();
    for path in paths {
        let added = inputs.add_path(&checkout.tree, path);
        inputs.add_outcome(added);
    }

    for build in &stack.builds {
        let added = inputs.add_build(&checkout.tree, build);
        inputs.add_outcome(added);
    }

    let is_complete = checkout.tree.visit().is_ok();
    checkout.tree.reset_limits();
    is_complete.then(|| hex::encode(inputs.0.finalize()))
}

struct Inputs(Sha256);

impl Inputs {
    fn add(&mut self, value: impl AsRef<[u8]>) {
        let value = value.as_ref();
        self.0.update((value.len() as u64).to_be_bytes());
        self.0.update(value);
    }

    /// Ends an input. That it cannot be read is a state like any other: a mounted path may be missing,
    /// and an image that exists needs no context. The deploy reports the errors that matter.
    fn add_outcome(&mut self, outcome: io::Result<()>) {
        self.add(outcome.err().map(|error| error.to_string()).unwrap_or_default());
    }

    /// Adds a file, or a directory with everything in it.
    fn add_path(&mut self, tree: &Tree, path: &str) -> io::Result<()> {
        self.add(path);
        let (top, _) = tree.find(path)?;
        for (name, node) in tree.walk(top) {
            self.add(name.as_os_str().as_bytes());
            self.add(node.mode().to_be_bytes());
            self.add(tree.hash(&[], node)?);
        }
        Ok(())
    }

    /// Adds the settings, the Dockerfile, the secrets and the files that the ignore rules include.
    fn add_build(&mut self, tree: &Tree, build: &ServiceBuild) -> io::Result<()> {
        self.add(crate::stored_source::fingerprint(build));
        let job = context::open_job(tree, build)?;
        for secret in &job.spec.secrets {
            self.add(secret.encode_to_vec());
        }
        self.add(ListedJob::new(tree, job)?.inputs);
        Ok(())
    }
}
