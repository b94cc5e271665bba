//! Helpers for "did you mean" suggestions and lists of valid names.

/// Maximum edit distance for a suggestion.
const MOST: usize = 2;
/// Maximum length, in characters, of a name to find suggestions for.
const LONGEST: usize = 100;

/// Returns the known name closest to `name`, ignoring case. The edit distance must be at most two
/// and less than the length of `name`.
#[must_use]
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = name.chars().count();
    if length > LONGEST {
        return None;
    }
    let name = name.to_lowercase();
    let most = length.saturating_sub(1).min(MOST);
    // A UTF-8 character takes up to four bytes.
    let known = known.into_iter().filter(|other| other.len() <= 4 * (length + MOST));
    let near = known.map(|other| (slips(&other.to_lowercase(), &name), other));
    let near = near.filter(|(slips, _)| *slips <= most).min_by_key(|(slips, _)| *slips);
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
pub fn any_of<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    match names.as_slice() {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// Returns the edit distance between two strings, counting insertions, deletions, substitutions and
/// adjacent transpositions (optimal string alignment).
#[must_use]
pub fn slips(one: &str, other: &str) -> usize {
    strsim::osa_distance(one, other)
}

#[cfg(test)]
mod tests {
    use super::{any_of, nearest, slips};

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
        assert_eq!((slips("kitten", "sitting"), slips("", "ab"), slips("ab", "ba")), (3, 2, 1));
        assert_eq!(any_of(["a", "b", "c"]), "a, b or c");
    }
}
