//! The host's emulators of other processors, such as `qemu-user-static`. By a rule with the flag `F` the kernel runs the
//! host's own file for a container's foreign program (binfmt_misc(5)), and shows it there as `/proc/PID/exe`, to be made
//! set-uid or written (as in CVE-2019-5736). So each such rule is registered anew, as it is, with its file opened by a
//! read-only mount.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::sys::{attach_mount, clone_mount, restrict_mount};

const RULES: &str = "/proc/sys/fs/binfmt_misc";
/// In a rule's mode, where it means nothing to the kernel: that has been done, by whatever agent. One that is registered by
/// somebody else has none.
const DONE: u32 = libc::S_ISVTX;
/// The name of a rule's double, which is in force while that is away.
const DOUBLE: &str = "shoal-meanwhile";

/// Rules that were looked at and stay as they are, by inode.
static LEFT: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// Looks at the rules that have come since the last time. Those that can't be protected are warned of, once.
pub fn protect_emulators() {
    let mut left = LEFT.lock().unwrap_or_else(PoisonError::into_inner);
    let rules = fs::read_dir(RULES).into_iter().flatten().flatten();
    let found = rules.filter_map(|rule| Some((rule.path(), rule.metadata().ok()?)));
    let found: Vec<_> = found.filter(|(_, found)| found.mode() & DONE == 0).collect();
    left.retain(|inode| found.iter().any(|(_, found)| found.ino() == *inode));
    // The newest are listed first, and are asked first: so they shall be afterwards.
    for (path, found) in found.iter().rev() {
        if left.contains(&found.ino()) {
            continue;
        }
        // One that is disabled may be enabled later.
        let text = fs::read_to_string(path).unwrap_or_default();
        if text.starts_with("disabled") {
            continue;
        }
        match Rule::parse(&text).map_or(Ok(()), |rule| rule.protect(path)) {
            Ok(()) => {}
            // Nobody changes it now, but that may end.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => continue,
            Err(error) => tracing::warn!(
                rule = %path.display(), %error,
                "a container's root can change the file that this rule of binfmt_misc runs"
            ),
        }
        left.push(found.ino());
    }
}

/// One that holds its interpreter open.
#[derive(Debug, PartialEq, Eq)]
struct Rule {
    interpreter: PathBuf,
    /// What follows its name when it is registered.
    fields: [String; 6],
}

impl Rule {
    /// Of its file; none for any other rule or file.
    fn parse(text: &str) -> Option<Self> {
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        let (interpreter, flags) = (field("interpreter ")?, field("flags: ")?);
        let bytes = |name| {
            let digits = field(name).unwrap_or_default().as_bytes().chunks(2);
            digits.map(|pair| format!("\\x{}", String::from_utf8_lossy(pair))).collect()
        };
        let [kind, offset, pattern] = match field("extension .") {
            Some(extension) => ["E".to_owned(), String::new(), extension.to_owned()],
            None => ["M".to_owned(), field("offset ")?.to_owned(), bytes("magic ")],
        };
        let fields = [kind, offset, pattern, bytes("mask "), interpreter.into(), flags.into()];
        flags.contains('F').then(|| Self { interpreter: interpreter.into(), fields })
    }

    /// In a thread with mounts of its own, where the interpreter's path leads to the same file, read-only.
    fn protect(&self, path: &Path) -> io::Result<()> {
        // The kernel lets nobody write to what a rule holds. One that a container has registered holds a file of that one's.
        match File::options().write(true).open(&self.interpreter) {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {}
            Err(error) => return Err(error),
            Ok(_) => return Err(io::Error::other("another file is at its interpreter's path")),
        }
        let apart = || {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
            let copy = clone_mount(&self.interpreter, false)?;
            restrict_mount(copy.as_fd(), MsFlags::MS_RDONLY, false)?;
            attach_mount(copy.as_fd(), File::open(&self.interpreter)?.as_fd())?;
            self.register_anew(path)
        };
        thread::scope(|scope| {
            let done = thread::Builder::new().spawn_scoped(scope, apart)?.join();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn register_anew(&self, path: &Path) -> io::Result<()> {
        let write = |path: &Path, text: &str| {
            File::options().write(true).open(path)?.write_all(text.as_bytes())
        };
        let register = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // The first character parts the fields.
            let line = format!("\u{1f}{name}\u{1f}{}", self.fields.join("\u{1f}"));
            write(&path.with_file_name("register"), &line)?;
            fs::set_permissions(path, Permissions::from_mode(0o644 | DONE))
        };
        // Against other agents of this host. Logins can't open it.
        let alone = File::options().write(true).open(path.with_file_name("register"))?;
        alone.lock()?;
        if fs::metadata(path)?.mode() & DONE != 0 {
            return Ok(());
        }
        let double = path.with_file_name(DOUBLE);
        // An agent that was killed may have left one.
        let _ = write(&double, "-1");
        register(&double)?;
        write(path, "-1")?;
        register(path)?;
        write(&double, "-1")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_registered_as_the_kernel_shows_it() {
        let fields = |text: &str| Rule::parse(text).map(|rule| rule.fields.join(":"));
        let magic = "enabled\ninterpreter /bin/qemu\nflags: POF\noffset 2\nmagic 7f45\nmask fffe\n";
        assert_eq!(fields(magic).unwrap(), r"M:2:\x7f\x45:\xff\xfe:/bin/qemu:POF");
        let extension = "enabled\ninterpreter /bin/java\nflags: F\nextension .jar\n";
        assert_eq!(fields(extension).unwrap(), "E::jar::/bin/java:F");
        assert_eq!(fields(&magic.replace("POF", "PO")), None, "it is the container's own file");
        assert_eq!(fields("enabled\n"), None);
    }
}
