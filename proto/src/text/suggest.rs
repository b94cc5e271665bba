//! What someone may have meant who wrote a name that is not there, and what there is.

/// Slips that are taken for some.
const MOST: usize = 2;
/// Letters of a name that somebody types.
const LONGEST: usize = 100;

/// The known name that is the fewest slips away, whatever its case: two at the most, and not all of the name.
#[must_use]
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = name.chars().count();
    if length > LONGEST {
        return None;
    }
    let name = name.to_lowercase();
    let most = length.saturating_sub(1).min(MOST);
    // A letter has up to four bytes.
    let known = known.into_iter().filter(|other| other.len() <= 4 * (length + MOST));
    let near = known.map(|other| (slips(&other.to_lowercase(), &name), other));
    let near = near.filter(|(slips, _)| *slips <= most).min_by_key(|(slips, _)| *slips);
    near.map(|(_, other)| other)
}

/// ` (did you mean NAME?)` with the nearest name, to stand behind a message; nothing without one.
#[must_use]
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest(name, known).map_or_else(String::new, |other| format!(" (did you mean {other}?)"))
}

/// `a, b or c`
#[must_use]
pub fn any_of<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    match names.as_slice() {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// Letters to insert, delete or replace, and neighbours to swap, to get from one to the other (optimal string
/// alignment).
#[must_use]
pub fn slips(one: &str, other: &str) -> usize {
    strsim::osa_distance(one, other)
}

#[cfg(test)]
mod tests {
    use super::{any_of, nearest, slips};

    #[test]
    fn the_nearest_name_is_offered_and_a_stranger_is_not() {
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
