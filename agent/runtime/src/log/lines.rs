//! Splits a byte stream into lines.

/// Maximum line length in bytes. Longer lines are split.
pub(crate) const MAX_LINE: usize = 1 << 20;
/// Maximum buffer capacity to retain, which keeps the shim's memory use low.
const MAX_RETAINED_CAPACITY: usize = 16 << 10;

/// A line splitter for one stream.
#[derive(Default)]
pub(crate) struct Lines {
    /// The current unterminated line.
    partial: Vec<u8>,
}

impl Lines {
    /// Appends `bytes` and calls `on_line` for every completed line.
    pub(crate) fn add(&mut self, bytes: &[u8], mut on_line: impl FnMut(&[u8])) {
        for chunk in bytes.split_inclusive(|byte| *byte == b'\n') {
            let has_newline = chunk.ends_with(b"\n");
            if has_newline && self.partial.is_empty() && chunk.len() <= MAX_LINE {
                on_line(chunk);
                continue;
            }
            self.partial.extend_from_slice(chunk);
            // The newline does not count toward the limit.
            while self.partial.len() - usize::from(has_newline) > MAX_LINE {
                let end = character_start(&self.partial, MAX_LINE);
                on_line(&self.partial[..end]);
                self.partial.drain(..end);
            }
            if has_newline {
                self.flush(&mut on_line);
            }
        }
    }

    /// Flushes the buffered line, even if it has no newline.
    pub(crate) fn flush(&mut self, mut on_line: impl FnMut(&[u8])) {
        if !self.partial.is_empty() {
            on_line(&self.partial);
        }
        shrink(&mut self.partial);
    }
}

/// Clears a buffer and releases its memory if it has grown large.
pub(super) fn shrink(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > MAX_RETAINED_CAPACITY {
        *buffer = Vec::new();
        crate::sys::trim_heap();
    }
}

/// Returns the last UTF-8 character boundary at or before `end`.
fn character_start(bytes: &[u8], end: usize) -> usize {
    let continues = |at: &usize| bytes[*at] & 0b1100_0000 == 0b1000_0000;
    // A character has at most four bytes. If there is no boundary within them, the data is not
    // UTF-8.
    (end - 3..=end).rev().find(|at| !continues(at)).unwrap_or(end)
}
