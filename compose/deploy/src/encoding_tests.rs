//! The encodings of a compose file, which every kind of project must read alike.

use shoal_compose::Stack;

/// Checks `load`, which parses a project whose `compose.yaml` has the given bytes.
pub(crate) fn check(load: impl Fn(&[u8]) -> Result<Stack, String>) {
    let text = "services:\n  web: {image: a, environment: {CITY: Zürich}}\n";
    let marked = format!("\u{feff}{text}");
    for (encoding, bytes) in [
        ("UTF-8", text.as_bytes().to_vec()),
        ("UTF-8 with a mark", marked.as_bytes().to_vec()),
        ("CR LF", text.replace('\n', "\r\n").into_bytes()),
        ("UTF-16LE", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", marked.encode_utf16().flat_map(u16::to_be_bytes).collect()),
    ] {
        let stack = format!("{:?}", load(&bytes).expect(encoding));
        assert!(stack.contains("\"CITY=Zürich\""), "{encoding}: {stack}");
    }

    let latin1: Vec<u8> = text.chars().map(|letter| u8::try_from(letter).unwrap()).collect();
    let error = load(&latin1).unwrap_err();
    assert!(
        error.contains("compose.yaml") && error.contains("line 2 is not valid UTF-8"),
        "{error}"
    );
}
