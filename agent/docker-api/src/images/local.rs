//! Lists, inspects, tags and removes this node's images.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_docker::filter::{self, Filter, parse_bool};
use shoal_docker::{api_json, history};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{
    DiskUsageRequest, ImageSummary, InspectImageRequest, InspectImageResponse, ListImagesRequest,
    PruneImagesRequest, RemoveImageRequest, TagImageRequest,
};
use tonic::Code;

use super::{image_error, parse_platform, refuse_platform, with_tag};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Query, filter_values, until_filter};
use crate::response::Json;

pub(super) async fn list(mut api: Api, query: &Query) -> Result<Response> {
    let mut filters = query
        .filters_with(|text| Filter::parse(text, &["until"]).or(filter::image::parse(text)))?;
    // Clients before API 1.41 send the name in its own parameter.
    let key = filter::image::REFERENCE;
    filters.extend(query.get("filter").map(|name| Filter { key, value: name.to_owned() }));

    let request = ListImagesRequest { details: true, ..ListImagesRequest::default() };
    let mut images = api.client.images.list_images(request).await?.into_inner().images;
    filter::image::retain_matching(&filters, &mut images)?;
    if let Some(until) = until_filter(&filters)? {
        images.retain(|image| image.created.is_none_or(|at| at.seconds < until.seconds));
    }

    let mut usages = Vec::new();
    if query.flag("shared-size") {
        let request = DiskUsageRequest::default();
        usages = api.client.containers.disk_usage(request).await?.into_inner().images;
    }
    let entry = |image: &ImageSummary| {
        let usage = usages.iter().find(|usage| usage.image.iter().any(|own| own.id == image.id));
        api_json::image_summary(image, usage)
    };
    Ok(Json(images.iter().map(entry).collect::<Vec<_>>()).into_response())
}

/// Returns the image `name`, which must match the `platform` parameter.
async fn find(mut api: Api, name: &str, query: &Query) -> Result<InspectImageResponse> {
    let request = InspectImageRequest { image: name.to_owned() };
    let found = match api.client.images.inspect_image(request).await {
        Ok(found) => found.into_inner(),
        // `docker inspect` tries the names of other objects here, and continues only after a 404.
        Err(status) if status.code() == Code::InvalidArgument => {
            return Err(ApiError::not_found("image", &format!("{name}: {}", status.message())));
        }
        Err(status) => return Err(image_error(status, name)),
    };

    let own = found.image.as_ref().and_then(|image| image.platform.as_ref());
    if let Some((wanted, own)) = parse_platform(query)?.zip(own)
        && Platform::from(&wanted).rank(&own.into()).is_none()
    {
        let message = format!(
            "image {name} ({own}) was found but does not match the specified platform ({wanted})"
        );
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    }
    Ok(found)
}

pub(super) async fn inspect(api: Api, name: &str, query: &Query) -> Result<Response> {
    let found = find(api, name, query).await?;
    Ok(Json(api_json::image(&found)).into_response())
}

pub(super) async fn history(api: Api, name: &str, query: &Query) -> Result<Response> {
    let found = find(api, name, query).await?;
    let steps =
        history::steps(&found).map_err(|error| ApiError::new(StatusCode::FORBIDDEN, error))?;
    // Only the newest step is an image.
    let mut image = found.image;
    let entry = |step: &history::Step| {
        let image = image.take();
        json!({
            "Id": image.as_ref().map_or(history::MISSING_ID, |image| image.id.as_str()),
            "Created": step.created.map_or(0, |at| at.seconds),
            "CreatedBy": step.created_by,
            "Tags": image.as_ref().map(|image| &image.tags),
            "Size": step.size,
            "Comment": step.comment,
        })
    };
    Ok(Json(steps.iter().rev().map(entry).collect::<Vec<_>>()).into_response())
}

pub(super) async fn tag(mut api: Api, name: &str, query: &Query) -> Result<Response> {
    let request = TagImageRequest {
        image: name.to_owned(),
        name: with_tag(&query.string("repo"), query),
        ..TagImageRequest::default()
    };
    api.client.images.tag_image(request).await.map_err(|status| image_error(status, name))?;
    Ok(StatusCode::CREATED.into_response())
}

pub(super) async fn remove(mut api: Api, name: &str, query: &Query) -> Result<Response> {
    refuse_platform(query)?;
    let request = RemoveImageRequest { image: name.to_owned(), force: query.flag("force") };
    let removed = match api.client.images.remove_image(request).await {
        Ok(removed) => removed.into_inner(),
        Err(status) if status.code() == Code::FailedPrecondition => {
            let is_id = name.trim_start_matches("sha256:").bytes().all(|c| c.is_ascii_hexdigit());
            let action = if query.flag("force") {
                format!("delete {name} (cannot be forced)")
            } else if is_id {
                format!("delete {name} (must be forced)")
            } else {
                format!("remove repository reference {name:?} (must force)")
            };
            let message = format!("conflict: unable to {action} - {}", status.message());
            return Err(ApiError::conflict(message));
        }
        Err(status) => return Err(image_error(status, name)),
    };
    Ok(Json(removals(&removed.untagged, &removed.deleted)).into_response())
}

pub(super) async fn prune(mut api: Api, query: &Query) -> Result<Response> {
    let filters = query.filters_with(|text| {
        let filter = Filter::parse(text, &["dangling", "until", "label", "label!"])?;
        if filter.key == "dangling" { filter.boolean() } else { Ok(filter) }
    })?;
    let dangling = filter_values(&filters, "dangling");
    let request = PruneImagesRequest {
        all: !dangling.is_empty() && dangling.iter().all(|value| parse_bool(value) == Some(false)),
        until: until_filter(&filters)?,
        labels: filter_values(&filters, "label"),
        without_labels: filter_values(&filters, "label!"),
    };
    let pruned = api.client.images.prune_images(request).await?.into_inner();
    let deleted = removals(&pruned.untagged, &pruned.deleted);
    let report = json!({ "ImagesDeleted": api_json::null_if_empty(deleted), "SpaceReclaimed": pruned.freed_bytes });
    Ok(Json(report).into_response())
}

fn removals(untagged: &[String], deleted: &[String]) -> Vec<Value> {
    let untagged = untagged.iter().map(|name| json!({ "Untagged": name }));
    untagged.chain(deleted.iter().map(|id| json!({ "Deleted": id }))).collect()
}
