//! What a new process says of its exec: nothing when that went well. From its birth in a container until then the
//! container's other processes may stop it, and with CAP_SYS_PTRACE take what it has open and write to it.

use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::init::process::{ExecFailure, NOT_EXECUTABLE, NOT_FOUND};

/// How long an exec may take that nobody has set a time for.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// Longer than any that is true.
const LONGEST: usize = 8 << 10;

/// All that comes, up to a bound; none when the other end is still open by then.
pub(super) fn read_until(report: impl AsFd, until: Instant) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut buffer = [0; 1024];
    while text.len() < LONGEST {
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

/// Why there is no command, when there is any report. It may be another's, in the new process's name: it is never
/// the kind of an answer and names no process, and what the new process does not say is not passed on.
pub(super) fn failure(report: &[u8]) -> Option<ExecFailure> {
    let (code, message) = report.split_first()?;
    let (code, message) = match *code {
        code @ (NOT_EXECUTABLE | NOT_FOUND) => {
            let message = String::from_utf8_lossy(message);
            (code, message.replace(char::is_control, " "))
        }
        _ => (NOT_EXECUTABLE, "the container's processes have spoken in its name".to_owned()),
    };
    Some(ExecFailure { code, message })
}

/// Waits for something to read, or the end; of a process's handle: for that process's end.
pub(super) fn is_readable(from: impl AsFd, until: Instant) -> bool {
    loop {
        let left = until.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], left) {
            Ok(0) if Instant::now() >= until => return false,
            Ok(0) | Err(Errno::EINTR) => {}
            // What is wrong the one who reads hears.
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
    fn a_report_says_that_there_is_no_command_and_nothing_else() {
        assert!(failure(b"").is_none(), "it runs");
        let missing = failure(b"\x7fexec: \"x\"\x1b[2J").unwrap();
        assert_eq!((missing.code, missing.message.as_str()), (127, "exec: \"x\" [2J"));
        // Answers that all is well, or that the request failed, and with it a process's number.
        for forged in [&b"\x001234"[..], b"\x011234", b"X\x001234", b"\x00"] {
            let failed = failure(forged).unwrap();
            assert!(failed.code == 126 && !failed.message.contains("1234"), "{}", failed.message);
        }
    }

    #[test]
    fn a_report_ends_whatever_the_other_side_does() {
        let soon = || Instant::now() + Duration::from_millis(20);
        let (here, mut there) = UnixStream::pair().unwrap();
        there.write_all(b"why").unwrap();
        assert_eq!(read_until(&here, soon()), None, "it is open");
        drop(there);
        let (here, mut there) = UnixStream::pair().unwrap();
        there.write_all(&[b'x'; LONGEST * 2]).unwrap();
        assert_eq!(read_until(&here, soon()).unwrap().len(), LONGEST);
        drop(there);
        let (here, there) = UnixStream::pair().unwrap();
        drop(there);
        assert_eq!(read_until(&here, soon()), Some(Vec::new()));
    }
}
