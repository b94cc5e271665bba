//! Redacts secrets from command output.

/// The replacement for a secret.
const MASK: &[u8] = b"***";
/// Minimum length in bytes of a secret to redact. Shorter strings occur in output by chance.
const MIN_SECRET_LEN: usize = 4;

/// A redactor for one output stream. Bytes that could start a secret are buffered until more data
/// arrives.
pub(in crate::build) struct Mask {
    secrets: Vec<Vec<u8>>,
    pending: Vec<u8>,
}

impl Mask {
    /// Creates a redactor. Each line of a secret is redacted separately, because programs often
    /// print line by line.
    pub(in crate::build) fn new<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let lines = secrets.into_iter().flat_map(|secret| secret.split(|byte| *byte == b'\n'));
        let lines = lines.map(|line| line.trim_ascii().to_vec());
        let mut secrets: Vec<_> = lines.filter(|line| line.len() >= MIN_SECRET_LEN).collect();
        // Match the longest first, because one secret may be a prefix of another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets.dedup();
        Self { secrets, pending: Vec::new() }
    }

    /// Appends output and returns the redacted bytes that are safe to emit.
    pub(in crate::build) fn add(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        if self.secrets.is_empty() {
            return bytes;
        }
        self.pending.extend(bytes);
        self.take(false)
    }

    /// Flushes the remaining buffered output.
    pub(in crate::build) fn finish(&mut self) -> Vec<u8> {
        self.take(true)
    }

    fn take(&mut self, at_eof: bool) -> Vec<u8> {
        let mut shown = Vec::with_capacity(self.pending.len());
        let mut rest = &self.pending[..];
        while !rest.is_empty() {
            // Wait even if a shorter secret already matches: masking it now would expose the tail
            // of the longer one.
            let is_incomplete =
                |secret: &Vec<u8>| secret.len() > rest.len() && secret.starts_with(rest);
            if !at_eof && self.secrets.iter().any(is_incomplete) {
                break;
            }
            if let Some(secret) = self.secrets.iter().find(|secret| rest.starts_with(secret)) {
                shown.extend(MASK);
                rest = &rest[secret.len()..];
            } else {
                shown.push(rest[0]);
                rest = &rest[1..];
            }
        }
        self.pending = rest.to_vec();
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_secrets_across_chunk_boundaries() {
        let text = b"a hunter2! hunter, key: line one\nline two.\n";
        for size in 1..text.len() {
            let mut mask = Mask::new([&b"hunter2\n"[..], b"line one\nline two", b"abc"]);
            let mut shown = Vec::new();
            for piece in text.chunks(size) {
                shown.extend(mask.add(piece.to_vec()));
            }
            shown.extend(mask.finish());
            assert_eq!(
                String::from_utf8(shown).unwrap(),
                "a ***! hunter, key: ***\n***.\n",
                "{size}"
            );
        }
    }

    #[test]
    fn masks_secret_whose_prefix_is_another_secret() {
        let text = b"token-tail token! token";
        for size in 1..=text.len() {
            let mut mask = Mask::new([&b"token"[..], b"token-tail"]);
            let mut output: Vec<u8> =
                text.chunks(size).flat_map(|chunk| mask.add(chunk.to_vec())).collect();
            output.extend(mask.finish());
            assert_eq!(String::from_utf8(output).unwrap(), "*** ***! ***", "chunk size {size}");
        }
    }
}
