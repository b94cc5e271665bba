//! Turns the bytes of a compose file or an env file into text, and splits text into lines.

use std::io::{self, ErrorKind};

/// The characters that end a line. CR LF is one line break.
pub(crate) const LINE_BREAKS: [char; 2] = ['\n', '\r'];

/// Decodes UTF-8, or the encoding that a byte order mark names, and removes that mark (WHATWG
/// Encoding Standard, "decode").
///
/// # Errors
///
/// Returns [`ErrorKind::InvalidData`] for malformed input. The caller must name the file.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }

    let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let (line, encoding) = (line_after(before), encoding.name());
    let message = format!("line {line} is not valid {encoding}; save the file as UTF-8");
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

/// Returns the lines of `text` with their line breaks.
pub(crate) fn lines(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let length = match text.find(LINE_BREAKS) {
            Some(end) if text[end..].starts_with("\r\n") => end + 2,
            Some(end) => end + 1,
            None => text.len(),
        };
        let (line, rest) = text.split_at(length);
        text = rest;
        (!line.is_empty()).then_some(line)
    })
}

/// Returns the number of the line on which the text that follows `before` starts, counting from 1.
#[must_use]
pub fn line_after(before: &str) -> usize {
    lines(before).filter(|line| line.ends_with(LINE_BREAKS)).count() + 1
}

/// Returns whether editors show `character` as a space or not at all, although it is neither a space
/// nor a line break in YAML or in an env file.
pub(crate) fn is_invisible(character: char) -> bool {
    let is_other_space = character.is_whitespace() && !character.is_ascii();
    is_other_space || matches!(character, '\0' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Names a character for which [`is_invisible`] holds, and says how to remove it.
pub(crate) fn describe_invisible(character: char) -> String {
    let code = format!("U+{:04X}", u32::from(character));
    match character {
        '\0' => "a NUL character; save the file as UTF-8".to_owned(),
        '\u{a0}' | '\u{202f}' => format!("a no-break space ({code}); use an ordinary space"),
        _ if character.is_whitespace() => {
            format!("a special space ({code}); use an ordinary space")
        }
        _ => format!("an invisible character ({code}); delete it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let text = "services: {ü: {image: 😀}}\r\n";
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).unwrap(), text);
        }

        let error = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert!(error(&little[..5]).starts_with("line 1 is not valid UTF-16LE"));
        assert!(error(b"a\r\nb\rc\n\xe9").starts_with("line 4 is not valid UTF-8"));
    }
}
