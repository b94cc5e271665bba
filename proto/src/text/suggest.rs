//! Helpers for "did you mean" suggestions and lists of valid names.

/// Maximum edit distance for a suggestion.
const MAX_DISTANCE: usize = 2;
/// Maximum length, in characters, of a name to find suggestions for.
const MAX_NAME_LEN: usize = 100;

/// Returns the known name closest to `name`, ignoring case. The edit distance must be at most two
/// and less than the length of `name`.
#[must_use]
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = name.chars().count();
    if length > MAX_NAME_LEN {
        return None;
    }
    let name = name.to_lowercase();
    let max_distance = length.saturating_sub(1).min(MAX_DISTANCE);
    // A UTF-8 character takes up to four bytes.
    let known = known.into_iter().filter(|other| other.len() <= 4 * (length + MAX_DISTANCE));
    let near = known.map(|other| (edit_distance(&other.to_lowercase(), &name), other));
    let near = near
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance);
    near.map(|(_, other)| other)
}

/// Returns a ` (did you mean NAME?)` suffix for an error message, or an empty string if no name is
/// close.
#[must_use]
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest(name, known).map_or_else(String::new, |other| format!(" (did you mean {other}?)"))
}

/// Joins names as `a, b or c`.
#[must_use]
pub fn join_with_or<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    match names.as_slice() {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// Returns the edit distance between two strings, counting insertions, deletions, substitutions and
/// adjacent transpositions (optimal string alignment).
#[must_use]
pub fn edit_distance(left: &str, right: &str) -> usize {
    strsim::osa_distance(left, right)
}

#[cfg(test)]
mod tests {
    use super::{edit_distance, join_with_or, nearest};

    #[test]
    fn suggests_only_similar_names() {
        let known = ["image", "images", "init", "db", "RUN"];
        for (name, expected) in [
            ("imagee", Some("image")),
            ("imges", Some("images")),
            ("inti", Some("init")),
            ("dc", Some("db")),
            ("rnu", Some("RUN")),
            ("aa", None),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(nearest(name, known), expected, "{name}");
        }
        assert_eq!(
            (
                edit_distance("kitten", "sitting"),
                edit_distance("", "ab"),
                edit_distance("ab", "ba")
            ),
            (3, 2, 1)
        );
        assert_eq!(join_with_or(["a", "b", "c"]), "a, b or c");
    }
}
