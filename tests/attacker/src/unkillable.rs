//! Creates an unkillable process, blocked on a pipe lock that another process holds while waiting
//! in splice(2).

use std::io;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use rustix::pipe::{SpliceFlags, pipe, splice};

/// Enters uninterruptible sleep. Returns only if the lock holder is killed.
pub(crate) fn become_unkillable() -> io::Result<()> {
    let (read, write) = pipe()?;
    rustix::fs::fcntl_setfl(&read, rustix::fs::OFlags::NONBLOCK)?;
    let mut holder = Command::new("attacker").arg("hold").stdout(write).spawn()?;
    while rustix::io::read(&read, &mut [0; 1]).is_err() {
        std::thread::sleep(Duration::from_millis(10));
    }
    holder.wait().map(drop)
}

/// Holds the lock of the stdout pipe so that the shim blocks when it reads the container's output.
pub(crate) fn hang_shim() -> io::Result<()> {
    let output = std::fs::File::open("/proc/self/fd/1")?;
    let (full, _other) = UnixStream::pair()?;
    while rustix::net::send(&full, &[0; 4096], rustix::net::SendFlags::DONTWAIT).is_ok() {}
    let _holder = std::thread::spawn(move || {
        while splice(&output, None, &full, None, 4096, SpliceFlags::empty()).is_ok() {}
    });
    loop {
        rustix::io::write(io::stdout(), &[b'\n'; 4096])?;
    }
}

/// Holds the lock of the stdout pipe indefinitely.
pub(crate) fn hold_stdout_lock() -> io::Result<()> {
    let (idle, _other) = UnixStream::pair()?;
    splice(&idle, None, io::stdout(), None, 1, SpliceFlags::empty())?;
    Ok(())
}
