//! Parses and applies `--chmod` values in the octal or symbolic notation of chmod(1).

use std::fmt;
use std::str::FromStr;

/// A parsed `--chmod` value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::build) enum Chmod {
    Octal(u32),
    /// Symbolic changes, applied in order.
    Symbolic(Vec<Change>),
}

/// One symbolic mode change, such as `u=rwX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::build) struct Change {
    /// The mask of mode bits selected by `u`, `g`, `o` or `a`.
    who: u32,
    operator: char,
    permissions: String,
}

/// An error for a mode that is neither octal nor symbolic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::build) struct ParseModeError(String);

impl fmt::Display for ParseModeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "invalid file mode {:?}: expected octal (0755) or symbolic notation (u=rwX,go=rX)",
            self.0
        )
    }
}

impl FromStr for Chmod {
    type Err = ParseModeError;

    fn from_str(text: &str) -> Result<Self, ParseModeError> {
        let invalid = || ParseModeError(text.to_owned());
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
            return mode.map(Self::Octal).ok_or_else(invalid);
        }

        let mut changes = Vec::new();
        for clause in text.split(',') {
            let start = clause.find(['=', '+', '-']).ok_or_else(invalid)?;
            let (classes, mut rest) = clause.split_at(start);
            let mut who = if classes.is_empty() { 0o7777 } else { 0 };
            for class in classes.chars() {
                who |= match class {
                    'u' => 0o4700,
                    'g' => 0o2070,
                    'o' => 0o1007,
                    'a' => 0o7777,
                    _ => return Err(invalid()),
                };
            }

            while let Some(operator) = rest.chars().next() {
                let end = rest[1..].find(['=', '+', '-']).map_or(rest.len(), |end| end + 1);
                let permissions = &rest[1..end];
                if !permissions.chars().all(|permission| "rwxXstugo".contains(permission)) {
                    return Err(invalid());
                }
                changes.push(Change { who, operator, permissions: permissions.to_owned() });
                rest = &rest[end..];
            }
        }
        Ok(Self::Symbolic(changes))
    }
}

impl Chmod {
    /// Returns `mode` with the changes applied.
    pub(in crate::build) fn apply(&self, mode: u32, is_dir: bool) -> u32 {
        let changes = match self {
            Self::Octal(mode) => return *mode,
            Self::Symbolic(changes) => changes,
        };

        changes.iter().fold(mode & 0o7777, |mode, change| {
            let bits = change.permissions.chars().fold(0, |bits, permission| {
                bits | match permission {
                    'r' => 0o444,
                    'w' => 0o222,
                    'x' => 0o111,
                    // `X` applies only to directories and to files that already have an execute
                    // bit.
                    'X' if is_dir || mode & 0o111 != 0 => 0o111,
                    // Copy the current permissions of a class. Multiplying by 0o111 repeats its
                    // three bits for all classes, and `who` then selects among them.
                    'u' => ((mode >> 6) & 7) * 0o111,
                    'g' => ((mode >> 3) & 7) * 0o111,
                    'o' => (mode & 7) * 0o111,
                    's' => 0o6000,
                    't' => 0o1000,
                    _ => 0,
                }
            });
            match change.operator {
                '+' => mode | (bits & change.who),
                '-' => mode & !(bits & change.who),
                _ => (mode & !change.who) | (bits & change.who),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_modes_like_chmod() {
        for (text, from, is_dir, to) in [
            ("755", 0o600, false, 0o755),
            ("04711", 0o600, false, 0o4711),
            ("u=rwX,go=rX", 0o640, false, 0o644),
            ("u=rwX,go=rX", 0o700, true, 0o755),
            ("+x", 0o644, false, 0o755),
            ("go-rwx", 0o777, false, 0o700),
            ("u+s,a+t", 0o755, false, 0o5755),
            ("a=r+w-w", 0o755, false, 0o444),
            ("g=u", 0o640, false, 0o660),
            ("go=u-w", 0o751, true, 0o755),
            ("o+g", 0o750, false, 0o755),
        ] {
            assert_eq!(text.parse::<Chmod>().unwrap().apply(from, is_dir), to, "{text}");
        }
        for invalid in ["", "888", "17777", "x", "u~r", "g=a"] {
            assert!(invalid.parse::<Chmod>().is_err(), "{invalid}");
        }
    }
}
