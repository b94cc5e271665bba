//! The key sequence that detaches a client from a container's terminal.

/// Docker's default detach sequence.
const DETACH_KEYS: &str = "ctrl-p,ctrl-q";

/// A key that is not valid in a detach sequence.
#[derive(Debug, thiserror::Error)]
#[error("invalid key {0:?}: expected a letter, or ctrl- followed by one of a-z @ [ \\ ] ^ _")]
pub struct InvalidKey(String);

/// Parses a detach sequence such as `ctrl-p,ctrl-q`, `a,b` or `ctrl-@`. An empty string selects the
/// default.
///
/// # Errors
/// Fails for a key that is neither one character nor a control key.
pub fn parse(text: &str) -> Result<Vec<u8>, InvalidKey> {
    let text = if text.is_empty() { DETACH_KEYS } else { text };
    let key = |key: &str| match key.as_bytes() {
        [single] => Ok(*single),
        _ => match key.to_ascii_lowercase().strip_prefix("ctrl-").map(str::as_bytes) {
            Some([letter @ b'a'..=b'z']) => Ok(letter - b'a' + 1),
            Some(b"@") => Ok(0),
            Some(b"[") => Ok(27),
            Some(b"\\") => Ok(28),
            Some(b"]") => Ok(29),
            Some(b"^") => Ok(30),
            Some(b"_") => Ok(31),
            _ => Err(InvalidKey(key.to_owned())),
        },
    };
    text.split(',').map(key).collect()
}

/// Detects the detach sequence in keyboard input. A partial match is buffered until it completes or
/// fails.
pub struct Detector<'a> {
    keys: &'a [u8],
    matched: usize,
}

impl<'a> Detector<'a> {
    /// Creates a detector for a sequence returned by [`parse`]. An empty sequence never matches.
    pub fn new(keys: &'a [u8]) -> Self {
        Self { keys, matched: 0 }
    }

    /// Returns the bytes to forward and whether the detach sequence is complete.
    pub fn filter(&mut self, typed: &[u8]) -> (Vec<u8>, bool) {
        if self.keys.is_empty() {
            return (typed.to_vec(), false);
        }

        let mut passed = Vec::with_capacity(typed.len());
        for &byte in typed {
            if byte == self.keys[self.matched] {
                self.matched += 1;
                if self.matched == self.keys.len() {
                    return (passed, true);
                }
                continue;
            }
            passed.extend_from_slice(&self.keys[..self.matched]);
            self.matched = usize::from(byte == self.keys[0]);
            if self.matched == 0 {
                passed.push(byte);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_docker_key_syntax() {
        assert_eq!(parse("").unwrap(), [16, 17]);
        assert_eq!(parse("ctrl-a,b,ctrl-@").unwrap(), [1, b'b', 0]);
        assert!(parse("ctrl-1").is_err() && parse("ab").is_err());
    }

    #[test]
    fn detects_detach_sequence_without_losing_input() {
        let keys = [16, 17];
        let mut detach = Detector::new(&keys);
        assert_eq!(detach.filter(b"ab"), (b"ab".to_vec(), false));
        assert_eq!(detach.filter(&[b'a', 16]), (b"a".to_vec(), false));
        assert_eq!(detach.filter(b"b"), (vec![16, b'b'], false));
        assert_eq!(detach.filter(&[16, 16, 17, b'x']), (vec![16], true));
    }
}
