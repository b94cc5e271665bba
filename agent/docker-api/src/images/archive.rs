//! Saves, loads and imports images. Archives are streamed, and only the image store parses them.

use axum::body::Body;
use axum::response::Response;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use serde_json::json;
use shoal_proto::v1::import_image_request::Part;
use shoal_proto::v1::{
    ArchivePart, ImportImageHeader, ImportImageRequest, SaveImagesRequest, archive_part,
};

use super::{changes, parse_platform, refuse_platform, with_tag};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Query, upload};
use crate::response::{TAR, byte_stream, progress, started};

pub(super) async fn save(mut api: Api, images: Vec<String>, query: &Query) -> Result<Response> {
    refuse_platform(query)?;
    if images.is_empty() {
        return Err(ApiError::bad_request("the parameter \"names\" is required"));
    }
    let chunks = started(api.client.images.save_images(SaveImagesRequest { images }).await).await?;
    Ok(byte_stream(TAR, chunks.map(|chunk| Ok(chunk?.data.into()))))
}

fn parts(chunks: BoxStream<'static, Vec<u8>>) -> impl Stream<Item = ArchivePart> + Send + 'static {
    chunks.map(|data| ArchivePart { part: Some(archive_part::Part::Data(data.into())) })
}

fn import_requests(
    header: ImportImageHeader,
    chunks: BoxStream<'static, Vec<u8>>,
) -> impl Stream<Item = ImportImageRequest> + Send + 'static {
    let parts = stream::iter([Part::Header(header)]).chain(parts(chunks).map(Part::Archive));
    parts.map(|part| ImportImageRequest { part: Some(part) })
}

pub(super) async fn load(mut api: Api, query: &Query, body: Body) -> Result<Response> {
    refuse_platform(query)?;
    let (chunks, truncated) = upload(body);
    let loaded = tokio::select! {
        loaded = api.client.images.load_images(parts(chunks)) => loaded?.into_inner().images,
        error = truncated => return Err(error),
    };
    let mut lines = Vec::new();
    for image in loaded {
        if image.names.is_empty() {
            lines.push(format!("Loaded image ID: {}\n", image.id));
        }
        lines.extend(image.names.iter().map(|name| format!("Loaded image: {name}\n")));
    }
    Ok(progress(stream::iter(lines).map(|line| Ok(json!({ "stream": line })))))
}

pub(super) async fn import(mut api: Api, query: &Query, body: Body) -> Result<Response> {
    match query.get("fromSrc") {
        Some("-") => {}
        Some(_) => {
            let alternative = "use `curl URL | docker import -`";
            return Err(ApiError::unsupported("importing an image from a URL", alternative));
        }
        None => return Err(ApiError::bad_request("either fromImage or fromSrc is required")),
    }
    let header = ImportImageHeader {
        reference: with_tag(&query.string("repo"), query),
        changes: changes(query),
        comment: query.get("message").unwrap_or("Imported from -").to_owned(),
        platform: parse_platform(query)?,
        ..ImportImageHeader::default()
    };
    let (chunks, truncated) = upload(body);
    let requests = import_requests(header, chunks);
    let image = tokio::select! {
        imported = api.client.images.import_image(requests) => imported?.into_inner().image,
        error = truncated => return Err(error),
    };
    Ok(progress(stream::iter([Ok(json!({ "status": image.unwrap_or_default().id }))])))
}
