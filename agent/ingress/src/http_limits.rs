//! The HTTP messages that the proxy and the health checks accept. A message that nginx forwards should
//! pass, unless two parsers could disagree about its end (docs/reference/ingress.md).

use http::HeaderMap;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioExecutor;

/// Maximum size of a message's headers, and of each read or write buffer.
pub(crate) const MAX_BUFFER_BYTES: usize = 64 << 10;
/// Maximum number of headers of an HTTP/1 message. hyper's default is 100.
pub(crate) const MAX_HEADERS: usize = 1000;
/// Number of headers for which an idle connection may keep memory.
const MAX_SPARE_HEADERS: usize = 200;

/// Returns the settings of an HTTP/1 connection to a task.
#[must_use]
pub fn http1_client() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_BUFFER_BYTES).max_headers(MAX_HEADERS);
    // Clients never see these flaws, because the headers are encoded again. The first two are
    // repaired (RFC 9112, section 5), so that a header that states the length is not dropped.
    builder
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    builder
}

/// Returns the settings of an HTTP/2 connection to a task.
#[must_use]
pub fn http2_client() -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.max_header_list_size(MAX_BUFFER_BYTES as u32).max_send_buf_size(MAX_BUFFER_BYTES);
    builder
}

/// Frees the unused capacity of a response's headers. hyper reuses a request's map for the response
/// and then keeps it with the client's connection, where no budget counts it.
pub(crate) fn release_spare_capacity(headers: &mut HeaderMap) {
    if headers.capacity() > MAX_SPARE_HEADERS + 2 * headers.keys_len() {
        let oversized = std::mem::take(headers);
        headers.extend(oversized);
    }
}
