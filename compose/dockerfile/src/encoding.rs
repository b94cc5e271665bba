//! Turns the bytes of a Dockerfile or an ignore file into text.
//!
//! These files do not follow the rule for compose files: Docker reads no UTF-16, and accepts any
//! bytes in a comment. A byte order mark is part of the grammar, so the parsers skip it.

use std::io::{self, ErrorKind};

/// Decodes UTF-8. Comments may be in a legacy encoding, as with the name of an author.
///
/// # Errors
///
/// Returns [`ErrorKind::InvalidData`] for another line that is malformed. The caller must name the
/// file.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let is_acceptable =
        |line: &[u8]| line.trim_ascii_start().starts_with(b"#") || str::from_utf8(line).is_ok();
    match bytes.split(|byte| *byte == b'\n').position(|line| !is_acceptable(line)) {
        Some(index) => {
            let message = format!("line {} is not valid UTF-8", index + 1);
            Err(io::Error::new(ErrorKind::InvalidData, message))
        }
        None => Ok(String::from_utf8_lossy(bytes).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comments_may_have_another_encoding() {
        let rows: [(&[u8], Result<&str, &str>); 6] = [
            (b"FROM a\r\nENV B=\xc3\xbc\r\n", Ok("FROM a\r\nENV B=ü\r\n")),
            (b"\xef\xbb\xbfFROM a", Ok("\u{feff}FROM a")),
            (b" # M\xfcller\nFROM a", Ok(" # M\u{fffd}ller\nFROM a")),
            (b"FROM a\r\nENV B=\xfc", Err("line 2 is not valid UTF-8")),
            (b"\xff\xfeF\0", Err("line 1 is not valid UTF-8")),
            (b"\xfe\xff\0F", Err("line 1 is not valid UTF-8")),
        ];
        for (bytes, expected) in rows {
            let text = decode(bytes).map_err(|error| error.to_string());
            assert_eq!(text.as_deref().map_err(String::as_str), expected);
        }
    }
}
