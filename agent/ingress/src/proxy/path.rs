//! Path prefix matching.
//!
//! Paths are routed and forwarded exactly as received. Servers disagree on which paths are equal,
//! so [`lenient`] computes what the most permissive server would see.

use percent_encoding::percent_decode_str;

/// Returns the rest of `path` if it starts with the whole segments of `prefix`, which has no
/// trailing slash.
pub(super) fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Decodes `path` twice, folds its case, treats backslashes as slashes, and drops empty segments,
/// path parameters and trailing dots and spaces.
///
/// Returns `None` if the result has a dot segment or a NUL character.
pub(super) fn lenient(path: &str) -> Option<String> {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let decoded = percent_decode_str(&decoded).decode_utf8_lossy();
    let mut result = String::with_capacity(decoded.len());
    for segment in decoded.split(['/', '\\']) {
        let name = segment.split([';', '?', '#']).next().unwrap_or_default();
        let name =
            name.trim_matches(|c: char| c.is_whitespace() || c.is_control() || c == '\u{fffd}');
        if matches!(name, "." | "..") || segment.contains('\0') {
            return None;
        }
        if !name.is_empty() {
            result.push('/');
            result.push_str(name.trim_end_matches('.'));
        }
    }
    Some(result.to_lowercase())
}
