//! Serves a volume, or one of its files, as an attachment.
//!
//! A browser streams a response to disk only after a navigation, which cannot have headers. The page
//! therefore submits a form with the session key.

use std::collections::BTreeMap;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::request::Parts;
use http::{StatusCode, header};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use shoal_proto::v1::volumes_client::VolumesClient;
use shoal_proto::v1::{ExportVolumeRequest, ReadVolumeFileRequest};
use shoal_rpc::client::TARGET_NODE_KEY;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use crate::origin::Origin;
use crate::{Dashboard, session};

/// Maximum size of the form. A byte of a path can take five bytes in it.
pub(crate) const MAX_FORM_BYTES: usize = 24 << 10;

/// Handles a form with the fields `key`, `node`, `volume`, `copy` and `path`. The path is
/// percent-encoded. Without it, the response is a tar archive of the volume.
pub(crate) async fn serve(
    State(dashboard): State<Dashboard>,
    Extension(origin): Extension<Origin>,
    head: Parts,
    form: Bytes,
) -> Response {
    let form = form_urlencoded::parse(&form).into_owned().collect();
    start(&dashboard, &origin, head, &form).await.unwrap_or_else(|status| {
        let code = match status.code() {
            Code::Unauthenticated | Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        (code, format!("The download failed: {}\n", status.message())).into_response()
    })
}

async fn start(
    dashboard: &Dashboard,
    origin: &Origin,
    head: Parts,
    form: &BTreeMap<String, String>,
) -> Result<Response, Status> {
    let [key, node, name, copy_id, path] = ["key", "node", "volume", "copy", "path"]
        .map(|field| form.get(field).cloned().unwrap_or_default());
    let api = dashboard.api_for(session::credential(origin, &head.headers, &key))?;
    let mut volumes = VolumesClient::new(api.with_metadata(TARGET_NODE_KEY, &node).for_decoding());
    let call = Request::from_parts(MetadataMap::new(), head.extensions, ());
    let path = Vec::from_iter(percent_decode_str(&path));
    let (file_name, chunks) = if path.is_empty() {
        let file_name = format!("{name}.tar");
        let request = ExportVolumeRequest { name, copy_id };
        (file_name, volumes.export_volume(call.map(|()| request)).await?)
    } else {
        let file_name = String::from_utf8_lossy(&path).rsplit('/').take(1).collect::<String>();
        let request = ReadVolumeFileRequest { name, copy_id, path };
        (file_name, volumes.read_volume_file(call.map(|()| request)).await?)
    };
    let file_name = utf8_percent_encode(&file_name, NON_ALPHANUMERIC);
    let disposition = format!("attachment; filename*=UTF-8''{file_name}");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, disposition.as_str()),
    ];
    // An error aborts the response, so the browser marks the download as failed.
    let body = Body::from_stream(chunks.into_inner().map_ok(|chunk| chunk.data));
    Ok((headers, body).into_response())
}
