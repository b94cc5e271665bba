//! The host's programs that the agent runs, and the oldest supported version of each.
//!
//! A program whose version cannot be read, such as a development build, counts as current.

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use shoal_lock::Mutex;

/// How long a program may take to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Older releases cannot open the repository format that 0.14 creates.
pub const RESTIC: Program = Program {
    binaries: &["restic"],
    version_argument: "version",
    minimum: Version([0, 14, 0]),
    source: "install the package restic if the distribution has that version, or else save a binary \
             from https://github.com/restic/restic/releases as /usr/local/bin/restic",
};
/// Every distribution with a supported glibc has at least this release.
pub const GIT: Program = Program {
    binaries: &["git"],
    version_argument: "--version",
    minimum: Version([2, 18, 0]),
    source: "install or upgrade the package git",
};
/// Version 0.9.8 cannot parse NAT maps with ports.
pub const NFT: Program = Program {
    binaries: &["nft"],
    version_argument: "--version",
    minimum: Version([1, 0, 2]),
    source: "install or upgrade the package nftables, or use iptables",
};
/// Older releases lack `iptables-restore --wait`.
pub const IPTABLES: Program = Program {
    binaries: &["iptables"],
    version_argument: "--version",
    minimum: Version([1, 6, 2]),
    source: "install or upgrade the package iptables",
};
/// Older releases refuse to run on Linux. Some distributions name the binary `wireguard`.
pub const WIREGUARD_GO: Program = Program {
    binaries: &["wireguard-go", "wireguard"],
    version_argument: "--version",
    minimum: Version([0, 0, 20_190_908]),
    source: "install the kernel module wireguard, or install or upgrade the package wireguard-go",
};

/// A major, a minor and a patch number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub [u32; 3]);

/// A program that the host provides.
#[derive(Debug, PartialEq, Eq)]
pub struct Program {
    /// The names to look for. The first is the program's own.
    binaries: &'static [&'static str],
    version_argument: &'static str,
    minimum: Version,
    /// How to get a supported version.
    source: &'static str,
}

/// A supported installation of a [`Program`].
#[derive(Debug, Clone)]
pub struct Installed {
    /// The absolute path of the binary.
    pub path: PathBuf,
    version: Option<Version>,
}

/// A program is missing or too old.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}; {}", self.problem(), self.fix())]
pub struct ProgramError {
    program: &'static Program,
    /// The installed version, or `None` if the program is missing.
    pub found: Option<Version>,
}

impl ProgramError {
    /// Describes what is wrong, without the remedy.
    #[must_use]
    pub fn problem(&self) -> String {
        let name = self.program.name();
        match self.found {
            Some(version) => format!("{name} {version} is too old"),
            None => format!("{name} is not installed"),
        }
    }

    /// Names the required version, and says where to get it.
    #[must_use]
    pub fn fix(&self) -> String {
        format!("Shoal needs {} or later: {}", self.program.minimum, self.program.source)
    }
}

impl Installed {
    /// Returns whether the program has the features of `version`.
    #[must_use]
    pub fn is_at_least(&self, version: Version) -> bool {
        self.version.is_none_or(|own| own >= version)
    }
}

impl Program {
    fn name(&self) -> &'static str {
        self.binaries[0]
    }

    /// Finds the program in the agent's `PATH`. Blocks to run it if its file is new or has changed.
    ///
    /// # Errors
    ///
    /// Fails if the program is missing or too old.
    pub fn find(&'static self) -> Result<Installed, ProgramError> {
        let path = self.binaries.iter().find_map(|name| find_in_path(name));
        self.inspect(path.ok_or(ProgramError { program: self, found: None })?)
    }

    fn inspect(&'static self, path: PathBuf) -> Result<Installed, ProgramError> {
        let version = self.cached_version(&path);
        self.check(version).map(|()| Installed { path, version })
    }

    /// Checks the text that the program prints for `--version`.
    ///
    /// # Errors
    ///
    /// Fails if the version is too old.
    pub fn check_banner(&'static self, banner: &str) -> Result<(), ProgramError> {
        self.check(Version::in_banner(banner))
    }

    fn check(&'static self, found: Option<Version>) -> Result<(), ProgramError> {
        match found {
            Some(version) if version < self.minimum => Err(ProgramError { program: self, found }),
            _ => Ok(()),
        }
    }

    fn cached_version(&self, path: &Path) -> Option<Version> {
        /// A file's inode number and change time.
        type Stamp = (u64, i64, i64);
        static KNOWN: Mutex<BTreeMap<PathBuf, (Stamp, Option<Version>)>> =
            Mutex::new(BTreeMap::new());

        let file = path.metadata().ok()?;
        let stamp = (file.ino(), file.ctime(), file.ctime_nsec());
        if let Some((_, version)) = KNOWN.lock().get(path).filter(|(known, _)| *known == stamp) {
            return *version;
        }

        let version = Version::in_banner(&self.banner(path)?);
        KNOWN.lock().insert(path.to_owned(), (stamp, version));
        version
    }

    /// Runs the program for its version. Returns `None` if it cannot be started, or hangs.
    fn banner(&self, path: &Path) -> Option<String> {
        let mut command = Command::new(path);
        command.arg(self.version_argument).stdin(Stdio::null()).stderr(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).spawn().ok()?;

        let deadline = Instant::now() + VERSION_TIMEOUT;
        while child.try_wait().ok()?.is_none() {
            if Instant::now() > deadline {
                let _ = child.kill().and_then(|()| child.wait());
                return None;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Some(String::from_utf8_lossy(&child.wait_with_output().ok()?.stdout).into_owned())
    }
}

/// Looks for a file in the absolute directories of the agent's `PATH`.
#[must_use]
pub fn find_in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut programs = std::env::split_paths(&path).map(|dir| dir.join(name));
    programs.find(|program| program.is_absolute() && program.is_file())
}

impl Version {
    /// Reads the version that follows a program's name, as in `git version 2.39.5`.
    fn in_banner(banner: &str) -> Option<Self> {
        let word = banner.split_whitespace().skip(1).find(|word| *word != "version")?;
        let word = word.strip_prefix('v').unwrap_or(word);
        let numbers = word.split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
        let mut parts = numbers.split('.').map(|part| part.parse().ok());
        Some(Self([parts.next()??, parts.next()??, parts.next().flatten().unwrap_or(0)]))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_only_versions_that_are_known_to_be_too_old() {
        for (program, banner, refused) in [
            (&RESTIC, "restic 0.12.1 compiled with go1.18.1 on linux/amd64", Some("0.12.1")),
            (&RESTIC, "restic 0.9.6 compiled with go1.12.12 on linux/amd64", Some("0.9.6")),
            (&RESTIC, "restic 0.14.0 compiled with go1.19.8 on linux/amd64", None),
            (&RESTIC, "restic 0.19.1-dev (compiled manually) compiled with go1.25.1", None),
            (&GIT, "git version 1.8.3.1\n", Some("1.8.3")),
            (&GIT, "git version 2.34.1\n", None),
            (&GIT, "git version 2.50.GIT\n", None),
            (&NFT, "nftables v0.9.8 (E.D.S.)\n", Some("0.9.8")),
            (&NFT, "nftables v1.0.2 (Lester Gooch)", None),
            (&NFT, "nftables v1.0.10", None),
            (&NFT, "nftables v1.1", None),
            (&NFT, "", None),
            (&IPTABLES, "iptables v1.4.21\n", Some("1.4.21")),
            (&IPTABLES, "iptables v1.8.9 (nf_tables)\n", None),
            (&WIREGUARD_GO, "wireguard-go v0.0.20181222\n\nUserspace", Some("0.0.20181222")),
            (&WIREGUARD_GO, "wireguard-go v0.0.20220316\n\nUserspace", None),
            (&WIREGUARD_GO, "wireguard-go f333402\n", None),
        ] {
            let found = program.check_banner(banner).err().and_then(|error| error.found);
            assert_eq!(found.map(|version| version.to_string()).as_deref(), refused, "{banner}");
        }
    }

    /// The packages and the install script run before the agent exists, so they repeat two versions.
    #[test]
    fn manual_and_packaging_name_the_same_versions() {
        let manual = include_str!("../../../docs/reference/platforms.md");
        for program in [&RESTIC, &GIT, &NFT, &IPTABLES, &WIREGUARD_GO] {
            let row = format!("| `{}` | {} |", program.name(), program.minimum);
            assert!(manual.contains(&row), "{row}");
        }

        let script = include_str!("../../../packaging/get-shoal.sh");
        assert!(
            script.contains(&format!("min_restic={} min_nft={}\n", RESTIC.minimum, NFT.minimum))
        );
        let package = include_str!("../../../scripts/package.sh");
        assert!(package.contains(&format!("nftables (>= {})", NFT.minimum)));
    }
}
