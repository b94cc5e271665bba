//! Protects the host's binfmt_misc emulators, such as `qemu-user-static`, from containers.
//!
//! For a rule with the `F` flag, the kernel runs the host's interpreter file inside the container
//! (binfmt_misc(5)). The container can reach it through `/proc/PID/exe` and overwrite it or make it
//! setuid, as in CVE-2019-5736. Each such rule is therefore registered again with its interpreter
//! opened through a read-only mount.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use shoal_lock::Mutex;

use crate::sys::{attach_mount, clone_mount, restrict_mount};

const BINFMT_DIR: &str = "/proc/sys/fs/binfmt_misc";
/// A mode bit, ignored by the kernel, that marks a rule as protected by an agent. Rules registered
/// by other programs lack it.
const PROTECTED_BIT: u32 = libc::S_ISVTX;
/// The name of the temporary rule that stays active while a rule is being replaced.
const TEMP_RULE: &str = "shoal-meanwhile";

/// The inodes of the rules that have already been examined.
static EXAMINED: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// Protects the binfmt_misc rules that were added since the last call. Warns once about each rule
/// that cannot be protected.
pub fn protect_emulators() {
    let mut examined = EXAMINED.lock();
    let rules = fs::read_dir(BINFMT_DIR).into_iter().flatten().flatten();
    let found = rules.filter_map(|rule| Some((rule.path(), rule.metadata().ok()?)));
    let found: Vec<_> = found.filter(|(_, found)| found.mode() & PROTECTED_BIT == 0).collect();
    examined.retain(|inode| found.iter().any(|(_, found)| found.ino() == *inode));

    // The newest rules are listed and matched first. Iterate in reverse to preserve that order.
    for (path, found) in found.iter().rev() {
        if examined.contains(&found.ino()) {
            continue;
        }
        // Do not record a disabled rule, because it may be enabled later.
        let text = fs::read_to_string(path).unwrap_or_default();
        if text.starts_with("disabled") {
            continue;
        }

        match Rule::parse(&text).map_or(Ok(()), |rule| rule.protect(path)) {
            Ok(()) => {}
            // The file is read-only for now, so check again next time.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => continue,
            Err(error) => tracing::warn!(
                rule = %path.display(),
                %error,
                fix = "remove the rule, or register it from a read-only mount",
                "cannot protect the interpreter of this binfmt_misc rule; root in a container \
                 can modify it"
            ),
        }
        examined.push(found.ino());
    }
}

/// A binfmt_misc rule with the `F` flag, which holds its interpreter open.
#[derive(Debug, PartialEq, Eq)]
struct Rule {
    interpreter: PathBuf,
    /// The fields that follow the name in the registration string.
    fields: [String; 6],
}

impl Rule {
    /// Parses a rule file. Returns `None` unless it is a rule with the `F` flag.
    fn parse(text: &str) -> Option<Self> {
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        let interpreter = field("interpreter ")?;
        let flags = field("flags: ")?;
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

    /// Registers the rule again from a thread whose private mount namespace has the interpreter
    /// mounted read-only.
    fn protect(&self, path: &Path) -> io::Result<()> {
        // ETXTBSY indicates that the rule holds the file at this path. A rule registered by a
        // container holds that container's file instead.
        match File::options().write(true).open(&self.interpreter) {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {}
            Err(error) => return Err(error),
            Ok(_) => {
                return Err(io::Error::other(
                    "the file at the interpreter path is not the file that the rule uses",
                ));
            }
        }

        let in_private_ns = || {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
            let copy = clone_mount(&self.interpreter, false)?;
            restrict_mount(copy.as_fd(), MsFlags::MS_RDONLY, false)?;
            attach_mount(copy.as_fd(), File::open(&self.interpreter)?.as_fd())?;
            self.reregister(path)
        };

        thread::scope(|scope| {
            let done = thread::Builder::new().spawn_scoped(scope, in_private_ns)?.join();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn reregister(&self, path: &Path) -> io::Result<()> {
        let write = |path: &Path, text: &str| {
            File::options().write(true).open(path)?.write_all(text.as_bytes())
        };
        let register = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // The first character is the field separator.
            let line = format!("\u{1f}{name}\u{1f}{}", self.fields.join("\u{1f}"));
            write(&path.with_file_name("register"), &line)?;
            fs::set_permissions(path, Permissions::from_mode(0o644 | PROTECTED_BIT))
        };

        // Lock out other agents on this host. Unprivileged users cannot open this file.
        let lock = File::options().write(true).open(path.with_file_name("register"))?;
        lock.lock()?;
        if fs::metadata(path)?.mode() & PROTECTED_BIT != 0 {
            return Ok(());
        }

        let temp = path.with_file_name(TEMP_RULE);
        // A killed agent may have left its temporary rule behind.
        let _ = write(&temp, "-1");
        register(&temp)?;
        write(path, "-1")?;
        register(path)?;
        write(&temp, "-1")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rule_into_registration_fields() {
        let fields = |text: &str| Rule::parse(text).map(|rule| rule.fields.join(":"));
        let magic = "enabled\ninterpreter /bin/qemu\nflags: POF\noffset 2\nmagic 7f45\nmask fffe\n";
        assert_eq!(fields(magic).unwrap(), r"M:2:\x7f\x45:\xff\xfe:/bin/qemu:POF");
        let extension = "enabled\ninterpreter /bin/java\nflags: F\nextension .jar\n";
        assert_eq!(fields(extension).unwrap(), "E::jar::/bin/java:F");
        assert_eq!(
            fields(&magic.replace("POF", "PO")),
            None,
            "without the F flag the interpreter comes from the container"
        );
        assert_eq!(fields("enabled\n"), None);
    }
}
