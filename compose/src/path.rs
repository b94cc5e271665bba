//! Resolves host paths referenced in compose files.

/// A path starts with `~`, but the home directory is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot expand ~ in {path:?}: HOME is not set")]
pub(crate) struct HomeNotSet {
    path: String,
}

/// Resolves `path` against the base directory, or against `home` if it starts with `~`. Symlinks
/// are not followed.
pub(crate) fn absolute(dir: &str, home: Option<&str>, path: &str) -> Result<String, HomeNotSet> {
    if path.starts_with('/') || is_windows(path) {
        return Ok(path.to_owned());
    }
    if let Some(rest) = path.strip_prefix('~') {
        let home = home.filter(|home| home.starts_with('/'));
        let home = home.ok_or_else(|| HomeNotSet { path: path.to_owned() })?;
        return Ok(format!("{home}{rest}"));
    }
    Ok(clean(&format!("{dir}/{path}")))
}

/// Lexically normalizes an absolute path, removing `.`, `..` and `//`.
#[must_use]
pub fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "." | "" => {}
            // As in the kernel, `/..` is `/`.
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Returns whether a normalized path is the given directory or is inside it.
pub(crate) fn is_within(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the parent directory of `path`.
pub(crate) fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((dir, _)) => dir,
    }
}

/// Returns whether `path` is a Windows path such as `C:\dir` or `C:/dir`. Such paths are left
/// unchanged here and rejected when used as a mount.
pub(crate) fn is_windows(path: &str) -> bool {
    let bytes = path.as_bytes();
    path.starts_with("\\\\")
        || matches!(bytes, [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic())
}

/// Returns whether `text` refers to a remote file, such as `https://…`, `oci://…` or `git@…`, which
/// Docker Compose would download.
#[must_use]
pub fn is_remote_file(text: &str) -> bool {
    !text.starts_with(['/', '.', '~']) && !text.starts_with("service:") && is_remote_context(text)
}

/// Returns whether a build context is something other than a local path (Compose Build
/// Specification, "context").
pub(crate) fn is_remote_context(text: &str) -> bool {
    const PREFIXES: [&str; 3] = ["service:", "github.com/", "git@"];
    text.contains("://") || PREFIXES.iter().any(|prefix| text.starts_with(prefix))
}
