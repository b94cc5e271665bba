//! Names the local volumes that replace host paths and shared storage during a drill.

use crate::stable_hash;

/// Maximum number of characters that a name takes from its source.
const MAX_HINT_LEN: usize = 32;

/// Returns the name of the volume that replaces `source`, a volume name or a normalized host path.
#[must_use]
pub fn substitute(source: &str) -> String {
    let last = source.rsplit('/').next().unwrap_or_default();
    let hint: String =
        last.chars().filter(char::is_ascii_alphanumeric).take(MAX_HINT_LEN).collect();
    format!("drill-{hint}-{:016x}", stable_hash(source))
}
