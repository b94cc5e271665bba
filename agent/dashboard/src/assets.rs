//! Serves the embedded bundle.

use std::io::{self, Read};
use std::path::Path;

use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use http::{HeaderMap, StatusCode, Uri, header};
use ring::digest::{SHA256, digest};
use tokio::sync::OnceCell;

/// The name and content of each file in `dist/`.
static BUNDLE: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/bundle.rs"));
/// Each file is compressed when it is first requested.
static PREPARED: [OnceCell<Asset>; BUNDLE.len()] = [const { OnceCell::const_new() }; BUNDLE.len()];

/// Names a directory to serve instead of the embedded bundle, for frontend development.
const DIRECTORY_VARIABLE: &str = "SHOAL_DASHBOARD_DIR";

#[derive(Clone)]
struct Asset {
    plain: Bytes,
    gzip: Bytes,
    etag: String,
}

async fn prepare(plain: Bytes) -> io::Result<Asset> {
    let work = move || {
        let mut gzip = Vec::new();
        GzEncoder::new(&plain[..], Compression::default()).read_to_end(&mut gzip)?;
        let etag = format!("W/\"{}\"", BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, &plain)));
        Ok(Asset { plain, gzip: gzip.into(), etag })
    };
    tokio::task::spawn_blocking(work).await?
}

async fn load(name: &str) -> Option<Asset> {
    if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
        let path = Path::new(&directory).join(Path::new(name).file_name()?);
        return prepare(tokio::fs::read(path).await.ok()?.into()).await.ok();
    }
    let index = BUNDLE.iter().position(|(known, _)| *known == name)?;
    PREPARED[index].get_or_try_init(|| prepare(BUNDLE[index].1.into())).await.ok().cloned()
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("woff2") => "font/woff2",
        _ => "text/plain; charset=utf-8",
    }
}

/// Serves `/assets/NAME`. Every other path is a view of the application, and gets `index.html`.
pub(crate) async fn serve(uri: Uri, headers: HeaderMap) -> Response {
    let name = uri.path().strip_prefix("/assets/").unwrap_or("index.html");
    let Some(asset) = load(name).await else { return StatusCode::NOT_FOUND.into_response() };
    let mentions = |header, text: &str| {
        headers
            .get(header)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|value| value.contains(text))
    };
    let common = [
        (header::CONTENT_TYPE, content_type(name)),
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "Accept-Encoding"),
        (header::ETAG, &asset.etag),
    ];
    if mentions(header::IF_NONE_MATCH, &asset.etag) {
        (StatusCode::NOT_MODIFIED, common).into_response()
    } else if mentions(header::ACCEPT_ENCODING, "gzip") {
        (common, [(header::CONTENT_ENCODING, "gzip")], asset.gzip).into_response()
    } else {
        (common, asset.plain).into_response()
    }
}
