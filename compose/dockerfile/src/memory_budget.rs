//! Limits the memory that one Dockerfile may occupy, from parsing to the last stage.
//!
//! Anything that is kept is charged before it is allocated, with the overhead of its container.
//! Nothing is refunded. The only exception to the order is the expansion of a single string, whose
//! size the lexer bounds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Map, Value};

use crate::expansion_limit::LimitError;

/// Maximum memory for the instructions, variables and image configs of all stages and platforms.
const MAX_TOTAL_BYTES: usize = 32 << 20;
/// Memory for a string in a list, without its text.
pub(crate) const STRING_OVERHEAD: usize = 64;
/// Memory for an entry of a map or a JSON array, without its text but with spare capacity.
pub(crate) const ENTRY_OVERHEAD: usize = 192;
/// Memory for each byte of a compiled glob pattern.
pub(crate) const PATTERN_BYTE_COST: usize = 64;
/// Memory for a parsed instruction or stage, without its arguments.
const INSTRUCTION_OVERHEAD: usize = 1024;
/// Memory for a parsed argument, without its text.
const ARGUMENT_OVERHEAD: usize = 512;
/// Number of copies of a text that the parser holds at most.
const TEXT_COPIES: usize = 4;

/// The unused part of [`MAX_TOTAL_BYTES`]. Clones share the counter.
#[derive(Debug, Clone)]
pub(crate) struct MemoryBudget(Arc<AtomicUsize>);

impl Default for MemoryBudget {
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(MAX_TOTAL_BYTES)))
    }
}

impl MemoryBudget {
    /// Charges `bytes`. Call this before allocating them.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), LimitError> {
        let take = |left: usize| left.checked_sub(bytes);
        let taken = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        taken.map(drop).map_err(|_| LimitError::Size { max_mib: MAX_TOTAL_BYTES >> 20 })
    }

    /// Returns a separate budget with the same remainder, for work that is discarded before the
    /// build continues.
    pub(crate) fn fork(&self) -> Self {
        Self(Arc::new(AtomicUsize::new(self.0.load(Ordering::Relaxed))))
    }
}

/// Estimates the memory for a source file: its text, line index, comments and variable names.
pub(crate) fn source_bytes(text: &str) -> usize {
    let items = text.bytes().filter(|byte| matches!(byte, b'\n' | b'$')).count();
    text.len() * TEXT_COPIES + items * ENTRY_OVERHEAD
}

/// Estimates the memory for parsing one logical line, in addition to [`source_bytes`].
pub(crate) fn instruction_bytes(line: &str) -> usize {
    // Commas separate the elements of a JSON array and the options of a mount.
    let arguments = line.split_whitespace().count() + line.matches(',').count();
    INSTRUCTION_OVERHEAD + arguments * ARGUMENT_OVERHEAD
}

/// Returns the size of `text` in an image config or a cache key, where JSON takes up to six bytes
/// for a control character.
pub(crate) fn text_bytes(text: &str) -> usize {
    text.len() + 5 * text.bytes().filter(u8::is_ascii_control).count()
}

/// Estimates the memory in bytes that a copy of `value` allocates. For many small values, this is
/// far more than the length of the JSON text.
#[must_use]
pub fn json_bytes(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text_bytes(text),
        Value::Array(items) => items.iter().map(|item| ENTRY_OVERHEAD + json_bytes(item)).sum(),
        Value::Object(object) => json_object_bytes(object),
    }
}

/// Estimates the memory in bytes that a copy of a JSON object allocates.
#[must_use]
pub fn json_object_bytes(object: &Map<String, Value>) -> usize {
    object.iter().map(|(key, value)| ENTRY_OVERHEAD + text_bytes(key) + json_bytes(value)).sum()
}
