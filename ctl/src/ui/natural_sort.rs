//! Natural sort order, as in Docker's lists: `web2` sorts before `web10`.

/// A component of a sort key. Numbers sort by value and before other characters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyPart {
    Number {
        /// Number of significant digits.
        length: usize,
        /// Digits without leading zeros.
        digits: String,
        zeros: usize,
    },
    Letter(char),
}

/// Returns the natural sort key of `name`.
pub(crate) fn natural_key(name: &str) -> Vec<KeyPart> {
    let mut pieces = Vec::new();
    let mut rest = name;
    while let Some(letter) = rest.chars().next() {
        let after = rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let number = &rest[..rest.len() - after.len()];
        if number.is_empty() {
            pieces.push(KeyPart::Letter(letter));
            rest = &rest[letter.len_utf8()..];
        } else {
            let digits = number.trim_start_matches('0').to_owned();
            let (length, zeros) = (digits.len(), number.len() - digits.len());
            pieces.push(KeyPart::Number { length, digits, zeros });
            rest = after;
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::natural_key;

    #[test]
    fn sorts_embedded_numbers_numerically() {
        let mut names =
            ["web10", "web2", "web", "web2a", "web02", "db", "über", "web_1", "10", "9"];
        names.sort_by_cached_key(|name| natural_key(name));
        assert_eq!(
            names,
            ["9", "10", "db", "web", "web2", "web2a", "web02", "web10", "web_1", "über"]
        );
    }
}
