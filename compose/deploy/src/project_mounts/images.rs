//! Stores the project paths that do not fit in a payload as images
//! (docs/internals/project-files.md#large-paths).
//!
//! The agent's builder adds a layer with the changes to the deployed image of a path. The cluster then
//! distributes, replicates, backs up and expires the result like any other built image.

mod layer;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};

use sha2::{Digest, Sha256};
use shoal_compose::Stack;
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::build_progress::Progress;
use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::{
    BuildContext, BuildOutput, BuildRequest, BuildSpec, InspectImageRequest, PayloadKind,
    PayloadReference, ServiceSpec, StackSpec, VolumeFiles,
};
use shoal_proto::volume::file_image::{self, CHANGES_DIR, FileHistory, MAX_HISTORY_BYTES};
use shoal_rpc::client::Client;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::volume_files;
use crate::build::ContextWriter;
use crate::stored_source::relative;
use crate::{DeployError, Event, EventSink, ProjectSource};
use layer::Layer;

const MAX_QUEUED_REQUESTS: usize = 8;
/// Number of bytes of a path's hash in the tag of its images.
const TAG_HASH_BYTES: usize = 8;

/// The image for one version of a project path.
pub(crate) struct FileImage {
    /// The name of its payload.
    payload: String,
    /// The absolute project path.
    pub(super) path: String,
    /// The name that all versions of the path share.
    tag: String,
    files: VolumeFiles,
    /// The deployed image of these files, or else of an earlier version of the path.
    deployed: Option<String>,
    is_changed: bool,
}

/// The images that a stack's project paths need.
#[derive(Default)]
pub(crate) struct FileImages {
    /// The image of each payload, by the payload's name. For changed files, the digest is a
    /// placeholder until [`FileImage::store`] has built the image.
    references: BTreeMap<String, String>,
    /// The images whose files the project has, by the name of their payload.
    wanted: BTreeMap<String, FileImage>,
}

impl FileImages {
    /// Starts with the images of the `deployed` services.
    pub(super) fn new(deployed: &BTreeMap<String, ServiceSpec>) -> Self {
        let payloads = deployed.values().flat_map(|service| &service.task().container().payloads);
        let with_images = payloads.filter(|used| !used.image.is_empty());
        let references = with_images.map(|used| (used.name.clone(), used.image.clone())).collect();
        Self { references, wanted: BTreeMap::new() }
    }

    /// Returns whether an image holds the files of the payload `name`.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.references.contains_key(name)
    }

    /// Returns the images to build for changed files.
    pub(super) fn changed(&self) -> impl Iterator<Item = &FileImage> {
        self.wanted.values().filter(|image| image.is_changed)
    }

    /// Plans an image with the `files` of `path`. Returns the name of its payload.
    pub(super) fn add(
        &mut self,
        source: &impl ProjectSource,
        stack: &Stack,
        path: &str,
        files: &VolumeFiles,
    ) -> String {
        let name = volume_files::image_digest(files);
        if self.wanted.contains_key(&name) {
            return name;
        }

        let path_hash = Sha256::digest(relative(source.load_options(None).working_dir, path));
        let repository = file_image::repository(&stack.spec.name);
        let tag = format!("{repository}:{}", hex::encode(&path_hash[..TAG_HASH_BYTES]));
        let unchanged = self.references.get(&name);
        let earlier = self.references.values().find(|image| image.starts_with(&tag));

        let image = FileImage {
            payload: name.clone(),
            path: path.to_owned(),
            files: files.clone(),
            deployed: unchanged.or(earlier).cloned(),
            is_changed: unchanged.is_none(),
            tag,
        };
        if image.is_changed {
            self.references.insert(name.clone(), format!("{}@sha256:{name}", image.tag));
        }
        self.wanted.insert(name.clone(), image);
        name
    }

    /// Makes the payloads of `spec` refer to their images.
    pub(super) fn set_references(&self, spec: &mut StackSpec) {
        for used in file_payloads(spec) {
            if let Some(image) = self.references.get(&used.name) {
                used.image.clone_from(image);
            }
        }
    }

    /// Builds the images of unchanged paths again if the cluster has lost them, and makes `spec`
    /// refer to the results.
    pub(crate) async fn replace_lost(
        &self,
        client: &Client,
        source: &impl ProjectSource,
        stack: &Stack,
        spec: &mut StackSpec,
        events: EventSink<'_>,
    ) -> Result<(), DeployError> {
        for image in self.wanted.values().filter(|image| !image.is_changed) {
            image.store(client, source, stack, spec, events).await?;
        }
        Ok(())
    }
}

fn file_payloads(spec: &mut StackSpec) -> impl Iterator<Item = &mut PayloadReference> {
    let tasks = spec.services.iter_mut().filter_map(|service| service.spec.as_mut()?.task.as_mut());
    let containers = tasks.filter_map(|task| task.container.as_mut());
    let payloads = containers.flat_map(|container| &mut container.payloads);
    payloads.filter(|used| used.kind() == PayloadKind::Files)
}

impl FileImage {
    /// Makes sure that the cluster has an image of the files, and makes `spec` refer to it.
    pub(super) async fn store(
        &self,
        client: &Client,
        source: &impl ProjectSource,
        stack: &Stack,
        spec: &mut StackSpec,
        events: EventSink<'_>,
    ) -> Result<(), DeployError> {
        let stored = self.find_or_build(client, source, stack, events).await.map_err(|status| {
            let message = format!(
                "cannot store the files of {}: {}; the stack was not changed",
                self.path,
                status.message()
            );
            Status::new(status.code(), message)
        })?;

        for used in file_payloads(spec).filter(|used| used.name == self.payload) {
            used.image.clone_from(&stored);
        }
        Ok(())
    }

    /// Returns an image that the cluster has of the files, as `TAG@DIGEST`.
    async fn find_or_build(
        &self,
        client: &Client,
        source: &impl ProjectSource,
        stack: &Stack,
        events: EventSink<'_>,
    ) -> Result<String, Status> {
        let mut base = "scratch";
        let mut history = FileHistory::default();
        if let Some(deployed) = &self.deployed {
            if !self.is_changed && is_on_node(client, deployed).await {
                return Ok(deployed.clone());
            }
            // An image that no node can provide is replaced as a whole.
            match read_history(client, deployed).await.ok() {
                Some(_) if !self.is_changed => return Ok(deployed.clone()),
                Some(earlier) if earlier.has_room_for(&self.files.files) => {
                    base = deployed.as_str();
                    history = earlier;
                }
                _ => {}
            }
        }

        let layer = Layer::new(&history, &self.files.files);
        events(Event::StoringFiles { path: self.path.clone(), bytes: layer.content_bytes() });
        let walk = source.walk_files(stack, &self.path).map_err(unreadable)?;
        let spec = BuildSpec {
            context: Some(BuildContext { source: Some(Source::Sent(true)) }),
            dockerfile: Some(format!("FROM {base}\nCOPY . /\n")),
            ignore: Some(String::new()),
            tags: vec![self.tag.clone()],
            for_deploy: true,
            ..BuildSpec::default()
        };
        let built = build(client, spec, Some(Box::new(move |output| layer.write(walk, output))));
        Ok(format!("{}@{}", self.tag, built.await?.digest))
    }
}

async fn is_on_node(client: &Client, image: &str) -> bool {
    let request = InspectImageRequest { image: image.to_owned() };
    client.images.clone().inspect_image(request).await.is_ok()
}

/// Has the builder export the lists of files in `image`, which it fetches from other nodes if needed.
async fn read_history(client: &Client, image: &str) -> Result<FileHistory, Status> {
    let spec = BuildSpec {
        dockerfile: Some(format!("FROM scratch\nCOPY --from={image} /{CHANGES_DIR}/ /\n")),
        ignore: Some(String::new()),
        output: Some(BuildOutput { kind: Kind::Files.into() }),
        ..BuildSpec::default()
    };
    let archive = build(client, spec, None).await?.archive;
    parse_history(&archive).map_err(unreadable)
}

fn parse_history(archive: &[u8]) -> io::Result<FileHistory> {
    let mut versions = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let number = path.file_name().and_then(|name| name.to_str()?.parse::<usize>().ok());
        if let Some(number) = number {
            let mut encoded = Vec::new();
            entry.by_ref().take(archive.len() as u64).read_to_end(&mut encoded)?;
            versions.insert(number, encoded);
        }
    }

    let mut history = FileHistory::default();
    while let Some(encoded) = versions.remove(&history.versions()) {
        history.add_version(&encoded)?;
    }
    if history.versions() == 0 || !versions.is_empty() {
        return Err(io::Error::new(ErrorKind::InvalidData, "the image lacks a list of files"));
    }
    Ok(history)
}

fn unreadable(error: io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The result of a build.
struct Built {
    /// The digest of the stored image.
    digest: String,
    /// The exported files.
    archive: Vec<u8>,
}

/// Runs a build, whose main `context` is uploaded on another thread.
async fn build(
    client: &Client,
    spec: BuildSpec,
    context: Option<crate::ArchiveWriter>,
) -> Result<Built, Status> {
    // `sender` keeps the stream open until the build has finished.
    let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
    drop(sender.send(BuildRequest { request: Some(Request::Spec(spec)) }).await);

    let uploads = sender.clone();
    let uploaded = tokio::task::spawn_blocking(move || -> io::Result<()> {
        let Some(write_archive) = context else { return Ok(()) };
        let mut writer = ContextWriter::new("", &uploads);
        write_archive(&mut writer)?;
        writer.finish()
    });
    // This future completes only if the upload fails. The builder reports why it closes the stream.
    let failed_upload = async {
        match uploaded.await {
            Ok(Err(error)) if error.kind() != ErrorKind::BrokenPipe => unreadable(error),
            _ => std::future::pending().await,
        }
    };

    tokio::select! {
        error = failed_upload => Err(error),
        built = follow(client, requests) => built,
    }
}

async fn follow(client: &Client, requests: mpsc::Receiver<BuildRequest>) -> Result<Built, Status> {
    let mut builds = client.builds.clone();
    let mut updates = builds.build(ReceiverStream::new(requests)).await?.into_inner();
    let mut archive = Vec::new();
    while let Some(update) = updates.message().await? {
        match update.progress {
            Some(Progress::Done(done)) => return Ok(Built { digest: done.digest, archive }),
            Some(Progress::Archive(_)) if archive.len() > MAX_HISTORY_BYTES => {
                return Err(Status::invalid_argument("the image lists too many files"));
            }
            Some(Progress::Archive(chunk)) => archive.extend_from_slice(&chunk),
            _ => {}
        }
    }
    Err(Status::unavailable("the build ended without a result"))
}
