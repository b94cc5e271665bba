//! Pushes the result of a build with the client's credentials.

use shoal_proto::spec::image_name;
use shoal_proto::v1::PushImageRequest;
use shoal_proto::v1::push_image_progress::Progress;
use shoal_rpc::client::Client;
use tonic::Status;

use super::progress::Step;
use super::session::Session;
use crate::images::short_digest;

/// Pushes the image `name`, and returns its digest in the registry.
pub(super) async fn push(
    mut client: Client,
    session: Option<&Session>,
    name: &str,
    by_digest: bool,
    step: &Step,
) -> Result<String, Status> {
    let registry_auth = match session {
        Some(session) => session.registry_auth(image_name::split_registry(name).0).await?,
        None => None,
    };
    let reference = image_name::with_default_tag(name);
    let request = PushImageRequest { reference, registry_auth, by_digest, reader: None };
    let mut updates = client.images.push_image(request).await?.into_inner();
    while let Some(update) = updates.message().await? {
        match update.progress {
            Some(Progress::Layer(layer)) => {
                let name = format!("pushing layer {}", short_digest(&layer.digest));
                let is_done = matches!(layer.state.as_str(), "done" | "exists" | "mounted");
                step.transfer(name, layer.current_bytes, layer.total_bytes, is_done).await;
            }
            Some(Progress::Done(digest)) => {
                step.note(format!("pushing manifest for {name}@{digest}")).await;
                return Ok(digest);
            }
            None => {}
        }
    }
    Err(Status::aborted(format!("the push of {name} ended without a result")))
}
