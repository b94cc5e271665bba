//! Lexical path manipulation.

/// Normalizes a path like Go's `path.Clean`, removing `.`, redundant `..` and repeated slashes. An
/// empty result becomes `.`.
pub(crate) fn clean(path: &str) -> String {
    let root = if path.starts_with('/') { "/" } else { "" };
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            // `/..` is the same as `/`.
            ".." if !root.is_empty() => {}
            part => parts.push(part),
        }
    }
    let clean = format!("{root}{}", parts.join("/"));
    if clean.is_empty() { ".".to_owned() } else { clean }
}

/// Resolves `path` against `dir` and returns a normalized absolute path.
#[must_use]
pub fn join(dir: &str, path: &str) -> String {
    if path.starts_with('/') { clean(path) } else { clean(&format!("/{dir}/{path}")) }
}
