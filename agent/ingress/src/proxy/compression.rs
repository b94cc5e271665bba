//! Decides which responses to compress, and adapts their headers (RFC 9110, section 8.4).
//!
//! The decision uses only headers, so they are never held back to wait for the body.

mod stream;

use http::header::{self, Entry};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version};
use hyper::body::Body;

pub(super) use self::stream::Compressed;
use self::stream::Encoder;
use super::body::Content;
use super::budget::Charge;

/// A smaller body fits into one packet anyway.
const MIN_BODY_BYTES: u64 = 1024;
/// Compressible media types besides `text/*` and those that end in `json` or `xml`.
const OTHER_TYPES: [&str; 10] = [
    "application/javascript",
    "application/vnd.ms-fontobject",
    "application/wasm",
    "application/x-javascript",
    "application/yaml",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];
/// Headers that describe the exact bytes of a body.
const EXACT_BODY_HEADERS: [&str; 6] =
    ["content-encoding", "content-range", "content-digest", "repr-digest", "digest", "content-md5"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Gzip,
    Zstd,
}

impl Encoding {
    /// All encodings. The last wins if the client has no preference.
    const ALL: [Self; 2] = [Self::Gzip, Self::Zstd];

    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    /// Returns the end of the entity tag of a compressed response. It differs from the suffixes of
    /// servers that compress by themselves. A weak tag instead would break `If-Match`.
    fn tag_end(self) -> &'static str {
        match self {
            Self::Gzip => "-shoal-gzip\"",
            Self::Zstd => "-shoal-zstd\"",
        }
    }

    /// Returns the encoding that the client prefers (RFC 9110, section 12.5.3).
    fn preferred(headers: &HeaderMap) -> Option<Self> {
        // The quality value of a coding, in thousandths.
        let weight = |name: &str| {
            list(headers, header::ACCEPT_ENCODING).find_map(|item| {
                let (coding, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
                coding.trim().eq_ignore_ascii_case(name).then(|| {
                    let number = parameter.trim().trim_start_matches(['q', 'Q', '=']);
                    (number.parse::<f32>().unwrap_or(0.0) * 1000.0) as u16
                })
            })
        };

        // Clients that send `*` can rarely decode zstd.
        let weights = Self::ALL.map(|encoding| {
            let wildcard = || weight("*").filter(|_| encoding == Self::Gzip);
            (encoding, weight(encoding.name()).or_else(wildcard).unwrap_or(0))
        });
        let (best, best_weight) = weights.into_iter().max_by_key(|(_, weight)| *weight)?;
        (best_weight > 0 && best_weight >= weight("identity").unwrap_or(0)).then_some(best)
    }
}

/// A request's preferences for the compression of its response.
#[derive(Clone, Copy)]
pub(super) struct Negotiation {
    encoding: Option<Encoding>,
    is_head: bool,
    /// Whether the client revalidates a response that the proxy has compressed.
    has_compressed_copy: bool,
}

impl Negotiation {
    /// Reads a request, and restores the task's own entity tags in its preconditions.
    pub(super) fn start(head: &mut Parts) -> Self {
        let headers = &mut head.headers;
        // HTTP/1.0 cannot mark the end of a body of unknown length.
        let is_allowed = head.version != Version::HTTP_10 && !forbids_transforms(headers);
        let encoding = Encoding::preferred(headers).filter(|_| is_allowed);
        for known in Encoding::ALL {
            restore_tags(headers, header::IF_MATCH, known);
        }
        let has_compressed_copy =
            encoding.is_some_and(|chosen| restore_tags(headers, header::IF_NONE_MATCH, chosen));
        Self { encoding, is_head: head.method == Method::HEAD, has_compressed_copy }
    }

    /// Compresses a task's response if it qualifies. While memory is scarce, it stays uncompressed,
    /// so that no client is evicted to make room for an encoder.
    pub(super) fn apply(self, response: &mut Response<Content>, charge: &Charge) {
        let body @ Content::Task { .. } = response.body() else { return };
        let status = response.status();
        let length = body.size_hint().exact();
        let Some(encoding) = self.select(status, response.headers_mut()) else { return };
        if !self.is_head {
            if length == Some(0) || !charge.account.budget().is_half_free() {
                return;
            }
            let Ok(encoder) = Encoder::new(encoding, length, charge.account.clone()) else {
                return;
            };
            let body = std::mem::replace(response.body_mut(), Content::Text(None));
            *response.body_mut() = Content::Compressed(Box::new(Compressed::new(body, encoder)));
        }

        let headers = response.headers_mut();
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(encoding.name()));
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::ACCEPT_RANGES);
        mark_tag(headers, encoding);
    }

    /// Returns the encoding for a response. Also adapts the headers of responses that caches
    /// combine with compressed responses.
    fn select(self, status: StatusCode, headers: &mut HeaderMap) -> Option<Encoding> {
        if status == StatusCode::NOT_MODIFIED {
            // A cache replaces its stored headers with those that are present here.
            if self.has_compressed_copy || headers.contains_key(header::VARY) {
                add_vary(headers);
            }
            mark_tag(headers, self.encoding.filter(|_| self.has_compressed_copy)?);
            return None;
        }

        let text = |name| headers.get::<HeaderName>(name).and_then(|value| value.to_str().ok());
        let length = text(header::CONTENT_LENGTH).and_then(|text| text.parse::<u64>().ok());
        // These statuses have no body, or only a part of it.
        if matches!(status.as_u16(), ..200 | 204..=206)
            || length.is_some_and(|length| length < MIN_BODY_BYTES)
            || !text(header::CONTENT_TYPE).is_some_and(is_compressible)
            || EXACT_BODY_HEADERS.iter().any(|name| headers.contains_key(*name))
            || forbids_transforms(headers)
        {
            return None;
        }
        add_vary(headers);
        self.encoding
    }
}

/// Returns the items of a comma-separated header.
fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

fn forbids_transforms(headers: &HeaderMap) -> bool {
    list(headers, header::CACHE_CONTROL).any(|item| item.eq_ignore_ascii_case("no-transform"))
}

fn is_compressible(content_type: &str) -> bool {
    let name = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    // gRPC and Connect streams compress each message. An event stream would hold its encoder for
    // hours.
    let streams = ["application/grpc", "application/connect+", "text/event-stream"];
    !streams.iter().any(|prefix| name.starts_with(prefix))
        && (name.starts_with("text/")
            || name.ends_with("json")
            || name.ends_with("xml")
            || OTHER_TYPES.contains(&name.as_str()))
}

fn add_vary(headers: &mut HeaderMap) {
    let covers = |item: &str| item == "*" || item.eq_ignore_ascii_case("accept-encoding");
    if !list(headers, header::VARY).any(covers) {
        headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

/// Gives a compressed response its own strong entity tag (RFC 9110, section 8.8.3.3).
fn mark_tag(headers: &mut HeaderMap, encoding: Encoding) {
    if let Some(tag) = headers.get_mut(header::ETAG)
        && let Some(start) = tag.as_bytes().strip_suffix(b"\"")
        && !start.starts_with(b"W/")
        && let Ok(marked) =
            HeaderValue::from_bytes(&[start, encoding.tag_end().as_bytes()].concat())
    {
        *tag = marked;
    }
}

/// Undoes [`mark_tag`] in a request header. Returns whether it had a marked tag.
fn restore_tags(headers: &mut HeaderMap, name: HeaderName, encoding: Encoding) -> bool {
    let Entry::Occupied(mut entry) = headers.entry(name) else { return false };
    let mut was_marked = false;
    for value in entry.iter_mut() {
        let marked = value.to_str().ok().filter(|text| text.contains(encoding.tag_end()));
        let restored = marked.map(|text| text.replace(encoding.tag_end(), "\""));
        if let Some(Ok(restored)) = restored.map(HeaderValue::try_from) {
            *value = restored;
            was_marked = true;
        }
    }
    was_marked
}

#[cfg(test)]
mod tests;
