//! Reads a new process's exec status. An empty report means that `execve` succeeded.
//!
//! The report is untrusted. Until the exec, other processes in the container can stop the new
//! process and, with `CAP_SYS_PTRACE`, write to its descriptors.

use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::init::process::{ExecFailure, NOT_EXECUTABLE, NOT_FOUND};

/// Default timeout for a new process to call `execve`.
pub(super) const EXEC_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum report size in bytes, larger than any legitimate report.
const MAX_REPORT_BYTES: usize = 8 << 10;

/// Reads until EOF or the size limit. Returns `None` if the deadline passes first.
pub(super) fn read_until(report: impl AsFd, until: Instant) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut buffer = [0; 1024];
    while text.len() < MAX_REPORT_BYTES {
        if !is_readable(&report, until) {
            return None;
        }
        match nix::unistd::read(&report, &mut buffer) {
            Err(Errno::EINTR) => {}
            Ok(0) | Err(_) => break,
            Ok(count) => text.extend_from_slice(&buffer[..count]),
        }
    }
    Some(text)
}

/// Parses an exec failure, or returns `None` for an empty report. Because the report may be forged,
/// only the two failure codes are accepted, so it can never pass as a success response or supply a
/// PID.
pub(super) fn failure(report: &[u8]) -> Option<ExecFailure> {
    let (code, message) = report.split_first()?;
    let (code, message) = match *code {
        code @ (NOT_EXECUTABLE | NOT_FOUND) => {
            let message = String::from_utf8_lossy(message);
            (code, message.replace(char::is_control, " "))
        }
        _ => (
            NOT_EXECUTABLE,
            "invalid exec status: another process in the container may have forged it".to_owned(),
        ),
    };
    Some(ExecFailure { code, message })
}

/// Waits until `from` is readable or at EOF; a pidfd is readable once its process exits. Returns
/// `false` at the deadline.
pub(super) fn is_readable(from: impl AsFd, until: Instant) -> bool {
    loop {
        let left = until.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], left) {
            Ok(0) if Instant::now() >= until => return false,
            Ok(0) | Err(Errno::EINTR) => {}
            // The following read reports any error.
            Ok(_) | Err(_) => return true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn report_can_only_signal_exec_failure() {
        assert!(failure(b"").is_none(), "an empty report means success");
        let missing = failure(b"\x7fexec: \"x\"\x1b[2J").unwrap();
        assert_eq!((missing.code, missing.message.as_str()), (127, "exec: \"x\" [2J"));
        // Forged success and failure responses that carry a PID.
        for forged in [&b"\x001234"[..], b"\x011234", b"X\x001234", b"\x00"] {
            let failed = failure(forged).unwrap();
            assert!(failed.code == 126 && !failed.message.contains("1234"), "{}", failed.message);
        }
    }

    #[test]
    fn read_is_bounded_in_time_and_size() {
        let soon = || Instant::now() + Duration::from_millis(20);
        let (reader, mut writer) = UnixStream::pair().unwrap();
        writer.write_all(b"why").unwrap();
        assert_eq!(read_until(&reader, soon()), None, "an open socket must time out");
        drop(writer);
        let (reader, mut writer) = UnixStream::pair().unwrap();
        writer.write_all(&[b'x'; MAX_REPORT_BYTES * 2]).unwrap();
        assert_eq!(read_until(&reader, soon()).unwrap().len(), MAX_REPORT_BYTES);
        drop(writer);
        let (reader, writer) = UnixStream::pair().unwrap();
        drop(writer);
        assert_eq!(read_until(&reader, soon()), Some(Vec::new()));
    }
}
