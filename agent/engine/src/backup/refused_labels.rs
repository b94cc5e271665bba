//! Recognizes a restore that has failed only on `security.*` extended attributes.
//!
//! restic 0.17.1 to 0.17.3 count such errors, and have no option to skip the attributes. They still
//! restore every file, and end with the number of errors.

/// Maximum bytes to keep from the end of a line.
const MAX_LINE_BYTES: usize = 512;
/// The messages of `EPERM` and `EACCES`.
const REFUSALS: [&str; 2] = [": operation not permitted", ": permission denied"];

/// Counts the errors in the whole standard error of one run.
#[derive(Default)]
pub(super) struct RefusedLabels {
    line: Vec<u8>,
    count: u64,
    /// The number of all errors, as restic reports it.
    total: Option<u64>,
}

impl RefusedLabels {
    /// Reads more output, which may end within a line.
    pub(super) fn read(&mut self, stderr: &[u8]) {
        for part in stderr.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend(part);
            self.line.drain(..self.line.len().saturating_sub(MAX_LINE_BYTES));
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.read_line(String::from_utf8_lossy(&line).trim_end());
            }
        }
    }

    fn read_line(&mut self, line: &str) {
        if let Some(rest) = line.strip_prefix("Fatal: There were ") {
            self.total = rest.strip_suffix(" errors").and_then(|number| number.parse().ok());
        }

        // The line ends with `xattr.LSet PATH NAME: CAUSE`.
        let operation = REFUSALS.iter().find_map(|refusal| line.strip_suffix(refusal));
        let name = operation.and_then(|text| text.rsplit(' ').next()).unwrap_or_default();
        if super::xattrs::is_beyond_restic(name.as_bytes()) {
            self.count += 1;
        }
    }

    pub(super) fn are_the_only_errors(&self) -> bool {
        self.total == Some(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_other_error_fails_the_restore() {
        let error = |text: &str| format!("ignoring error for /data/a b: {text}\n");
        let set = error("xattr.LSet /data/a b security.NTACL: operation not permitted");
        let remove = error("xattr.LRemove /data/a b security.selinux: permission denied");
        let capability = error("xattr.LSet /data/a b security.capability: operation not permitted");
        let full = error("write /data/a b: no space left on device");
        let total = |count: u32| format!("Fatal: There were {count} errors\n\n");

        for (stderr, expected) in [
            (format!("{}{remove}{}", set.repeat(999), total(1000)), true),
            (format!("{set}{full}{}", total(2)), false),
            (format!("{capability}{}", total(1)), false),
            (format!("{set}Fatal: pack not found\n"), false),
            (String::new(), false),
        ] {
            let mut labels = RefusedLabels::default();
            stderr.as_bytes().chunks(7).for_each(|chunk| labels.read(chunk));
            assert_eq!(labels.are_the_only_errors(), expected, "{stderr}");
        }
    }
}
