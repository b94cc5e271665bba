//! Path prefix matching.
//!
//! Paths are routed and forwarded exactly as received. Servers disagree on which paths are equal,
//! so [`readings`] computes what they could see (docs/internals/ingress.md#matching-paths).

use percent_encoding::percent_decode_str;

const SLASHES: [char; 2] = ['/', '\\'];
/// Characters at which a server that decodes before it parses ends the path.
const TERMINATORS: [char; 3] = ['?', '#', '\0'];
/// Limits of the readings of one path, which bound the CPU time that a request can cost.
const MAX_READINGS: usize = 64;
const MAX_READING_BYTES: usize = 16 << 10;
/// How many times a path is assumed to be decoded on its way through a task.
const MAX_DECODINGS: usize = 4;

/// The normalization steps of real servers. Each applies some of them, in its own order.
const STEPS: [fn(&str) -> String; 11] = [
    decode,
    // Kestrel keeps encoded slashes.
    |path| decode(&path.replace("%2F", "%252F").replace("%2f", "%252f")),
    // The WHATWG URL parser decodes only the dots of dot segments.
    |path| path.replace("%2E", ".").replace("%2e", "."),
    |path| path.replace('\\', "/"),
    |path| path.split(TERMINATORS).next().unwrap_or_default().to_owned(),
    // URL parsers drop tabs and newlines, and input filters drop all control characters.
    |path| path.replace(char::is_control, ""),
    // Servlet containers drop path parameters.
    |path| join(segments(path).filter_map(|segment| segment.split(';').next())),
    |path| join(segments(path).map(trim)),
    |path| join(segments(path).filter(|segment| !segment.is_empty())),
    remove_dot_segments,
    // URL parsers read `//x/admin` as the host `x` and the path `/admin`.
    |path| match path.starts_with("//") {
        true => join(segments(path.trim_start_matches('/'))),
        false => path.to_owned(),
    },
];

/// Returns whether `path` starts with the whole segments of `prefix`, which has no trailing slash.
pub(super) fn has_prefix(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns every path that the normalization steps can produce from `path`, including itself, or
/// `None` if there are too many.
pub(super) fn readings(path: &str) -> Option<Vec<String>> {
    let limit = MAX_READINGS.min(MAX_READING_BYTES / path.len().max(1));
    let mut found = vec![path.to_owned()];
    let mut next = 0;
    while next < found.len() {
        if found.len() > limit {
            return None;
        }
        for step in STEPS {
            let reading = step(&found[next]);
            if !found.contains(&reading) {
                found.push(reading);
            }
        }
        next += 1;
    }
    Some(found)
}

/// Folds the case of a path, and drops trailing dots and empty segments, as some filesystems do.
pub(super) fn fold(path: &str) -> String {
    let names = segments(path).map(|segment| segment.trim_end_matches('.'));
    fold_case(&join(names.filter(|name| !name.is_empty())))
}

/// Returns whether a server could find a `..` segment in `path`.
pub(super) fn may_ascend(path: &str) -> bool {
    (path.contains('%') || path.contains("..")) && names(&expand(path)).any(|name| name == "..")
}

/// Returns whether the start of a path that does not ascend rules out the folded `prefix`. This
/// settles ordinary requests without an allocation.
pub(super) fn diverges(path: &str, prefix: &str) -> bool {
    let is_plain = |segment: &&str| {
        !segment.is_empty()
            && !segment.ends_with('.')
            && segment.bytes().all(|byte| byte.is_ascii_graphic() && !b"%\\;?#".contains(&byte))
    };
    let mut pairs = segments(path).take_while(is_plain).zip(segments(prefix));
    path == "/" || pairs.any(|(found, wanted)| !found.eq_ignore_ascii_case(wanted))
}

/// Returns the folded names that the readings of `path` can consist of, sorted.
pub(super) fn vocabulary(path: &str) -> Vec<String> {
    let decoded = fold_case(&expand(path));
    let mut all = Vec::from_iter(names(&decoded).map(|name| name.trim_end_matches('.')));
    all.sort_unstable();
    all.dedup();
    all.into_iter().map(str::to_owned).collect()
}

/// Returns the segments of an absolute path.
pub(super) fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').skip(1)
}

/// Decodes `path` repeatedly and drops control characters. A NUL character either ends a name or
/// is dropped, so the result of a path that has one contains both forms.
fn expand(path: &str) -> String {
    let mut text = path.to_owned();
    for _ in 0..MAX_DECODINGS {
        text = decode(&text);
        text.retain(|c| c == '\0' || !c.is_control());
        if !text.contains('%') {
            break;
        }
    }
    if text.contains('\0') { text.replace('\0', "") + text.as_str() } else { text }
}

/// Splits a decoded path at everything that can end a name.
fn names(decoded: &str) -> impl Iterator<Item = &str> {
    decoded.split(|c: char| c == ';' || SLASHES.contains(&c) || TERMINATORS.contains(&c)).map(trim)
}

fn join<'a>(segments: impl Iterator<Item = &'a str>) -> String {
    segments.flat_map(|segment| ["/", segment]).collect()
}

fn decode(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

/// Converts both ways, because letters such as the dotless i are ASCII only in upper case.
fn fold_case(text: &str) -> String {
    text.to_uppercase().to_lowercase()
}

fn trim(name: &str) -> &str {
    name.trim_matches(|c: char| {
        c.is_whitespace() || c.is_control() || matches!(c, '\u{feff}' | '\u{fffd}')
    })
}

/// Resolves `.` and `..` (RFC 3986, section 5.2.4).
fn remove_dot_segments(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in segments(path).filter(|segment| *segment != ".") {
        if segment == ".." {
            kept.pop();
        } else {
            kept.push(segment);
        }
    }
    join(kept.into_iter())
}
