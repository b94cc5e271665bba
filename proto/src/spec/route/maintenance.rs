//! Selection and validation of maintenance pages.

use super::{MAX_TIMEOUT, RouteError, check_ranges, require};
use crate::v1::{HttpRoute, Maintenance, MaintenancePage};

const MAX_MESSAGE_BYTES: usize = 1 << 10;
const MAX_HTML_BYTES: usize = 64 << 10;
const MAX_BYPASS_RANGES: usize = 64;

impl HttpRoute {
    /// Returns the entry whose page the route shows, given the entries of its stack.
    #[must_use]
    pub fn maintenance<'a>(&self, entries: &'a [Maintenance]) -> Option<&'a Maintenance> {
        let find = |host: &str| entries.iter().find(|entry| entry.host == host);
        find(&self.host).or_else(|| find("")).filter(|entry| entry.page.is_some())
    }
}

impl MaintenancePage {
    /// Validates the page.
    ///
    /// # Errors
    ///
    /// Returns the first invalid field.
    pub fn check(&self) -> Result<(), RouteError> {
        let (message, html, ranges) = (self.message.len(), self.html.len(), self.bypass.len());
        require(message <= MAX_MESSAGE_BYTES, "message size", message, "at most 1024 bytes")?;
        require(html <= MAX_HTML_BYTES, "page size", html, "at most 65536 bytes")?;
        require(
            message == 0 || html == 0,
            "message",
            &self.message,
            "a message or a page, not both",
        )?;
        require(ranges <= MAX_BYPASS_RANGES, "number of bypass addresses", ranges, "at most 64")?;
        check_ranges("bypass address", &self.bypass)?;
        let seconds = u64::from(self.retry_after_seconds);
        require(
            seconds <= MAX_TIMEOUT.as_secs(),
            "Retry-After",
            format!("{seconds}s"),
            "at most 24h",
        )
    }
}
