//! Normalizes tar entry paths and recognizes whiteout names (OCI image-spec, layer.md,
//! "Whiteouts").

pub(super) const WHITEOUT: &[u8] = b".wh.";
pub(super) const OPAQUE: &[u8] = b".wh..wh..opq";
const META: &[u8] = b".wh..wh.";

/// Removes `.`, `..` and repeated, leading or trailing slashes. The root becomes empty. Returns
/// `None` if the path escapes the root or contains a NUL byte.
pub(crate) fn clean(path: &[u8]) -> Option<Vec<u8>> {
    if path.contains(&0) {
        return None;
    }
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|b| *b == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join(&b'/'))
}

/// The meaning of a file name in a layer archive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Name<'a> {
    /// An ordinary file name.
    Plain,
    /// A whiteout that hides this name in lower layers.
    Whiteout(&'a [u8]),
    /// A marker that hides the directory's contents in lower layers.
    Opaque,
    /// aufs metadata, which is ignored.
    Meta,
    /// A whiteout of an empty name, `.` or `..`.
    Invalid,
}

pub(super) fn classify(name: &[u8]) -> Name<'_> {
    if name == OPAQUE {
        return Name::Opaque;
    }
    if name.starts_with(META) {
        return Name::Meta;
    }
    match name.strip_prefix(WHITEOUT) {
        None => Name::Plain,
        Some(b"" | b"." | b"..") => Name::Invalid,
        Some(hidden) => Name::Whiteout(hidden),
    }
}

/// Returns a clean path up to its first component with a whiteout name, if it has one.
pub(super) fn reserved_prefix(path: &[u8]) -> Option<&[u8]> {
    let mut start = 0;
    for name in path.split(|b| *b == b'/') {
        if name.starts_with(WHITEOUT) {
            return Some(&path[..start + name.len()]);
        }
        start += name.len() + 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn normalizes_paths_and_rejects_escapes() {
        for (path, want) in [
            ("./", Some("")),
            ("/", Some("")),
            ("./a//b/", Some("a/b")),
            ("/etc/passwd", Some("etc/passwd")),
            ("a/../b", Some("b")),
            ("a/..", Some("")),
            ("..", None),
            ("../a", None),
            ("a/../../b", None),
            ("a\0b", None),
        ] {
            assert_eq!(clean(path.as_bytes()), want.map(|want| want.as_bytes().to_vec()), "{path}");
        }
    }

    #[test]
    fn classifies_whiteout_names() {
        assert_eq!(classify(b".wh.a"), Name::Whiteout(b"a"));
        assert_eq!(classify(b".wh..wh..opq"), Name::Opaque);
        assert_eq!(classify(b".wh..wh.plnk"), Name::Meta);
        assert_eq!(classify(b".wh.."), Name::Invalid);
        assert_eq!(classify(b".wh."), Name::Invalid);
        assert_eq!(classify(b".wh"), Name::Plain);
    }

    proptest! {
        #[test]
        fn a_cleaned_path_has_only_names(path in "[a./\\\\]{0,40}") {
            if let Some(cleaned) = clean(path.as_bytes()) {
                prop_assert!(cleaned.is_empty() || cleaned.split(|b| *b == b'/').all(
                    |part| !matches!(part, b"" | b"." | b"..")));
                prop_assert_eq!(clean(&cleaned), Some(cleaned.clone()));
            }
        }
    }
}
