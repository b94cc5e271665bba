//! The response of a route that is in maintenance.

use std::net::IpAddr;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use ipnet::IpNet;
use shoal_proto::spec::route::parse_range;
use shoal_proto::v1::MaintenancePage;

use super::Shared;
use super::body::Content;

const TEMPLATE: &str = include_str!("maintenance.html");
const DEFAULT_MESSAGE: &str = "This site is temporarily unavailable. Please try again later.";
const DEFAULT_RETRY_AFTER_SECONDS: u32 = 300;

/// A rendered maintenance page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Maintenance {
    html: Bytes,
    bypass: Vec<IpNet>,
    retry_after_seconds: u32,
}

impl Maintenance {
    /// Renders a validated page.
    #[must_use]
    pub fn new(page: &MaintenancePage) -> Self {
        let html = match (page.html.as_str(), page.message.as_str()) {
            ("", "") => TEMPLATE.replace("MESSAGE", DEFAULT_MESSAGE),
            ("", text) => {
                TEMPLATE.replace("MESSAGE", &text.replace('&', "&amp;").replace('<', "&lt;"))
            }
            (html, _) => html.to_owned(),
        };
        Self {
            html: html.into(),
            bypass: page.bypass.iter().filter_map(|range| parse_range(range)).collect(),
            retry_after_seconds: match page.retry_after_seconds {
                0 => DEFAULT_RETRY_AFTER_SECONDS,
                seconds => seconds,
            },
        }
    }

    /// Returns the response for `client`, unless it bypasses the page.
    pub(super) fn response(&self, shared: &Shared, client: IpAddr) -> Option<Response<Content>> {
        if shared.state.read().cluster_addresses.matches(&self.bypass, client) {
            return None;
        }
        let mut response = Response::new(Content::Text(Some(self.html.clone())));
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::RETRY_AFTER, self.retry_after_seconds.into());
        Some(response)
    }
}
