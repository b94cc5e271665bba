//! Path prefix matching.
//!
//! Paths are routed and forwarded exactly as received. Servers disagree on which paths are equal,
//! so [`interpretations`] computes what permissive servers would see.

use percent_encoding::percent_decode_str;

/// Returns the rest of `path` if it starts with the whole segments of `prefix`, which has no
/// trailing slash.
pub(super) fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the [`lenient`] form of each path that a server could resolve `path` to, or `None` if
/// one of them is invalid.
pub(super) fn interpretations(path: &str) -> Option<Vec<String>> {
    const SLASHES: [char; 2] = ['/', '\\'];
    let mut paths = vec![lenient(path)?];
    // Servlet containers drop path parameters before decoding, so `/;%2Fx/admin` is `/admin`.
    if path.contains(';') {
        let names: Vec<_> = path.split('/').filter_map(|part| part.split(';').next()).collect();
        paths.push(lenient(&names.join("/"))?);
    }
    // URL parsers read `//x/admin` as the host `x` and the path `/admin`.
    if path.strip_prefix('/').is_some_and(|rest| rest.starts_with(SLASHES))
        && let Some((_host, rest)) = path.trim_start_matches(SLASHES).split_once(SLASHES)
    {
        paths.push(lenient(rest)?);
    }
    Some(paths)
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
