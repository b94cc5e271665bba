//! Copies the images that Docker's containers run, and pins the services to them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use http_body_util::BodyExt;
use shoal_proto::spec::image_name::{
    fully_qualified, repository, with_default_tag, without_digest,
};
use shoal_proto::v1::archive_part::Part;
use shoal_proto::v1::{
    ArchivePart, ImageOrigin, InspectImageRequest, ListServicesRequest, PullPolicy,
    ResolveImageRequest, StackSpec, TagImageRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::docker::Docker;
use crate::client::Client;
use crate::ui::output;

/// Capacity of the upload channel, in messages.
const CHANNEL_CAPACITY: usize = 8;

/// Copies `images`, which are Docker's image IDs by service.
///
/// A copy gets the tag in the compose file, so that later deploys keep it until the tag is pulled
/// or built, as under Compose. A tag that another service uses is never moved.
pub(super) async fn copy(
    client: &mut Client,
    docker: &Docker,
    images: &BTreeMap<String, String>,
    stack: &mut StackSpec,
) -> anyhow::Result<()> {
    let deployed = client.list(ListServicesRequest::default()).await?;
    let mut taken: BTreeSet<String> = deployed
        .iter()
        .filter_map(|summary| summary.service.as_ref())
        .map(|service| fully_qualified(without_digest(&service.spec().task().container().image)))
        .collect();

    let mut loaded = BTreeMap::new();
    for id in images.values().collect::<BTreeSet<_>>() {
        let shoal_id = match id_of(client, id).await {
            Some(existing) => existing,
            None => load(client, docker, id).await?,
        };
        loaded.insert(id, shoal_id);
    }

    for service in &mut stack.services {
        let Some(id) = images.get(&service.name).and_then(|id| loaded.get(id)) else { continue };
        let task = service.spec.get_or_insert_default().task.get_or_insert_default();
        let name = with_default_tag(&task.container().image);
        let is_tag = !name.contains('@');
        if is_tag && taken.insert(fully_qualified(&name)) {
            tag(client, id, &name).await?;
        }

        let mut image = None;
        if id_of(client, &name).await.as_ref() == Some(id) && is_tag {
            image = pin(client, &name).await;
        }
        if image.is_none() {
            image = pin_under_derived_name(client, id, &name, &service.name).await?;
        }

        task.container.get_or_insert_default().image =
            image.with_context(|| format!("cannot find the copy of image {name}"))?;
        task.set_pull(PullPolicy::Missing);
        task.pull_after = None;
        task.set_image_origin(ImageOrigin::Local);
    }
    Ok(())
}

/// Tags and pins image `id` under a name derived from `name`, if `name` itself cannot be used.
async fn pin_under_derived_name(
    client: &mut Client,
    id: &str,
    name: &str,
    service: &str,
) -> anyhow::Result<Option<String>> {
    let short = output::short(id.trim_start_matches("sha256:"), false);
    let derived_name = format!("{}:docker-{short}", repository(name));
    output::note(format!(
        "warning: {service} runs Docker's image as {derived_name}; \
         the next deploy uses Shoal's {name}"
    ));
    tag(client, id, &derived_name).await?;
    Ok(pin(client, &derived_name).await)
}

/// Returns the ID of an image, if this node has it.
pub(super) async fn id_of(client: &mut Client, image: &str) -> Option<String> {
    let found = client.images.inspect_image(InspectImageRequest { image: image.to_owned() }).await;
    Some(found.ok()?.into_inner().image?.id)
}

async fn tag(client: &mut Client, id: &str, name: &str) -> anyhow::Result<()> {
    if let Some(before) = id_of(client, name).await.filter(|before| before != id) {
        output::note(format!("warning: {name} previously referred to image {before}"));
    }
    let request =
        TagImageRequest { image: id.to_owned(), name: name.to_owned(), ..Default::default() };
    client.images.tag_image(request).await?;
    Ok(())
}

/// Returns `NAME@DIGEST`, unless the tag follows a registry.
async fn pin(client: &mut Client, name: &str) -> Option<String> {
    let request = ResolveImageRequest { reference: name.to_owned(), ..Default::default() };
    let found = client.images.resolve_image(request).await.ok()?.into_inner();
    (found.origin() == ImageOrigin::Local).then(|| format!("{name}@{}", found.digest))
}

/// Streams an image to the agent. Returns Shoal's ID, which differs from that of Docker's
/// containerd image store.
async fn load(client: &mut Client, docker: &Docker, id: &str) -> anyhow::Result<String> {
    let mut body = docker.download(&format!("/images/{id}/get")).await?;
    let (sender, parts) = mpsc::channel(CHANNEL_CAPACITY);
    let send = async move {
        while let Some(frame) = body.frame().await {
            let frame = frame.context("cannot read an image from Docker")?;
            let Ok(data) = frame.into_data() else { continue };
            if sender.send(ArchivePart { part: Some(Part::Data(data)) }).await.is_err() {
                break;
            }
        }
        anyhow::Ok(())
    };
    let call = async { anyhow::Ok(client.images.load_images(ReceiverStream::new(parts)).await?) };
    let ((), response) = tokio::try_join!(send, call)?;
    let image = response.into_inner().images.into_iter().next();
    Ok(image.with_context(|| format!("Docker exported nothing for image {id}"))?.id)
}
