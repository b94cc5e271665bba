//! JSON request bodies of bounded size.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use futures_util::StreamExt as _;
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_docker::request::{self, RequestError};
use tokio::sync::Semaphore;

use crate::error::{ApiError, Result};
use crate::response::Json;

const MAX_BYTES: usize = 4 << 20;
/// Maximum number of values. A parsed value takes far more memory than its two bytes of JSON.
const MAX_VALUES: usize = 200_000;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Size above which a body needs a permit from [`LARGE_BODIES`].
const MAX_SMALL_BYTES: usize = 64 << 10;
/// Bounds the memory that incomplete bodies take on all sockets together.
static LARGE_BODIES: Semaphore = Semaphore::const_new(16);

/// A parsed JSON body. An empty body is `null`.
#[derive(Debug)]
pub(crate) struct Document(pub(crate) Value);

impl Document {
    pub(crate) fn parse(json: &[u8]) -> Result<Self> {
        if json.trim_ascii().is_empty() {
            return Ok(Self(Value::Null));
        }
        // Estimate the number of values without parsing, from the bytes that can precede one.
        if json.iter().filter(|byte| b",[{".contains(byte)).count() > MAX_VALUES {
            return Err(too_large());
        }
        Ok(Self(serde_json::from_slice(json).map_err(RequestError::from)?))
    }

    /// Calls [`request::decode`].
    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        Ok(request::decode(&self.0)?)
    }

    /// Calls [`request::refuse`], which results in status 501.
    pub(crate) fn refuse(&self, fields: &[(&str, &str)]) -> Result<()> {
        Ok(request::refuse(&self.0, fields)?)
    }
}

fn too_large() -> ApiError {
    let message = format!("the JSON body exceeds {} MiB or {MAX_VALUES} values", MAX_BYTES >> 20);
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
}

impl<S: Sync> FromRequest<S> for Document {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        tokio::time::timeout(BODY_TIMEOUT, read(request.into_body())).await.map_err(|_| {
            ApiError::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
        })?
    }
}

async fn read(body: Body) -> Result<Document> {
    let mut chunks = body.into_data_stream();
    let mut json = Vec::new();
    let mut permit = None;
    while let Some(chunk) = chunks.next().await {
        json.extend_from_slice(&chunk?);
        if json.len() > MAX_BYTES {
            return Err(too_large());
        }
        if json.len() > MAX_SMALL_BYTES && permit.is_none() {
            permit = LARGE_BODIES.acquire().await.ok();
        }
    }
    Document::parse(&json)
}

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        <Document as FromRequest<S>>::from_request(request, state).await?.decode().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_number_of_values() {
        let json = format!("[{}0]", "0,".repeat(MAX_VALUES));
        assert_eq!(Document::parse(json.as_bytes()).unwrap_err().status, 413);
    }
}
