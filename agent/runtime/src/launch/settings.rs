//! The configuration that the agent sends to a shim, and its wire format.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::held_socket::HeldSocket;
use crate::cgroup;
use crate::error::{Context, SetupError};
use crate::init_config::IdRange;

/// Configuration of a container's standard streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StreamSettings {
    pub(crate) terminal: bool,
    pub(crate) stdin: bool,
    /// Whether stdin closes when the first client that supplies input disconnects.
    pub(crate) stdin_once: bool,
}

impl StreamSettings {
    fn to_arg(self) -> String {
        let flags = [('t', self.terminal), ('i', self.stdin), ('o', self.stdin_once)];
        flags.iter().filter(|(_, set)| *set).map(|(flag, _)| flag).collect()
    }

    fn from_arg(text: &str) -> Self {
        Self {
            terminal: text.contains('t'),
            stdin: text.contains('i'),
            stdin_once: text.contains('o'),
        }
    }
}

/// A shim's configuration, sent by the agent.
pub(crate) struct Settings {
    pub(crate) dir: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) log_size: u64,
    pub(crate) log_files: u32,
    pub(crate) streams: StreamSettings,
    /// Namespaces to create, as `CLONE_*` flags.
    pub(crate) namespaces: u64,
    /// The cgroup file that counts OOM kills.
    pub(crate) oom_file: PathBuf,
    /// Host ID range for the user namespace, or `None` to use host IDs unmapped.
    pub(crate) ids: Option<IdRange>,
    /// The v2 cgroup to clone into. Empty on v1-only hosts.
    pub(crate) cgroup: PathBuf,
    /// Directory of the container's writable layer.
    pub(crate) layer: PathBuf,
    pub(crate) held_socket: Option<HeldSocket>,
    /// The cgroup v1 files through which a process joins the container's cgroups.
    pub(crate) tasks: Vec<PathBuf>,
}

impl Settings {
    /// Opens the container's v2 cgroup, if it has one.
    pub(crate) fn open_cgroup(&self) -> Result<Option<fs::File>, SetupError> {
        if self.cgroup.as_os_str().is_empty() {
            return Ok(None);
        }
        let opened = fs::File::open(&self.cgroup);
        opened.map(Some).with_context(|| format!("cannot open cgroup {}", self.cgroup.display()))
    }

    /// Opens the v2 cgroup's `cgroup.kill` file, if any. Call it early: on Linux 6.1 the container
    /// can keep the cgroup directory locked.
    pub(crate) fn open_kill(&self) -> Option<fs::File> {
        let group = Some(&*self.cgroup).filter(|path| *path != Path::new(""))?;
        fs::File::options().write(true).open(group.join("cgroup.kill")).ok()
    }

    /// Kills all processes in the container's own cgroups, first trying the file from
    /// [`Self::open_kill`].
    pub(crate) fn kill_all(&self, kill: Option<&fs::File>) -> io::Result<()> {
        // If this fails, the fallback below kills the processes.
        let _ = kill.map(|mut kill| kill.write_all(b"1"));
        let v2 = Some(&*self.cgroup).filter(|path| *path != Path::new(""));
        let v1 = self.tasks.iter().filter_map(|file| file.parent());
        // A nested container also joins cgroups of the outer one, which have that container's ID.
        let own_v1 = v1.filter(|group| group.file_name() == self.dir.file_name());
        cgroup::kill(&v2.into_iter().chain(own_v1).collect::<Vec<_>>())
    }

    /// Opens the v2 cgroup that the container's init is currently in. Init may have moved to a
    /// child cgroup, and a cgroup with controllers enabled for its children accepts no processes
    /// (cgroups(7), "no internal processes" rule).
    pub(crate) fn open_cgroup_of(&self, init: libc::pid_t) -> Result<Option<fs::File>, SetupError> {
        let groups = fs::read_to_string(format!("/proc/{init}/cgroup")).unwrap_or_default();
        let current = groups.lines().find_map(|line| line.strip_prefix("0::")).map(Path::new);
        // The container's cgroup is the outermost ancestor with its name.
        let below = current.and_then(|current| {
            let same_name =
                current.ancestors().filter(|dir| dir.file_name() == self.cgroup.file_name());
            current.strip_prefix(same_name.last()?).ok()
        });
        match below {
            Some(below) if !self.cgroup.as_os_str().is_empty() => {
                let path = self.cgroup.join(below);
                let opened = fs::File::open(&path);
                opened.map(Some).with_context(|| format!("cannot open cgroup {}", path.display()))
            }
            // Init has left the container's cgroup tree, which only a privileged container can do.
            _ => self.open_cgroup(),
        }
    }

    /// Moves this process, which must be single-threaded, into the container's v1 cgroups.
    pub(crate) fn enter_v1_groups(&self) -> Result<(), SetupError> {
        for file in &self.tasks {
            fs::write(file, "0")
                .with_context(|| format!("cannot join cgroup {}", file.display()))?;
        }
        Ok(())
    }

    /// Encodes the settings as NUL-separated values. JSON would increase every shim's resident
    /// memory.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let ids = self.ids.map(|ids| format!("{}:{}:{}", ids.uid, ids.gid, ids.count));
        let mut values: Vec<OsString> = vec![
            self.dir.clone().into(),
            self.log.clone().into(),
            self.log_size.to_string().into(),
            self.log_files.to_string().into(),
            self.streams.to_arg().into(),
            self.namespaces.to_string().into(),
            self.oom_file.clone().into(),
            ids.unwrap_or_default().into(),
            self.cgroup.clone().into(),
            self.layer.clone().into(),
            self.held_socket.as_ref().map(HeldSocket::to_arg).unwrap_or_default().into(),
        ];
        values.extend(self.tasks.iter().map(|path| path.clone().into()));
        values.join(OsStr::new("\0")).into_vec()
    }

    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let values = message.split(|byte| *byte == 0);
        Self::from_args(values.map(|value| OsStr::from_bytes(value).to_owned()))
    }

    fn from_args(mut args: impl Iterator<Item = OsString>) -> Option<Self> {
        let dir = args.next()?.into();
        let log = args.next()?.into();
        let log_size = args.next()?.to_str()?.parse().ok()?;
        let log_files = args.next()?.to_str()?.parse().ok()?;
        let streams = StreamSettings::from_arg(args.next()?.to_str()?);
        let namespaces = args.next()?.to_str()?.parse().ok()?;
        let oom_file = args.next()?.into();
        let ids = args.next()?.into_string().ok()?;
        let mut ids = ids.split(':').map(|number| number.parse().ok());
        let ids = match (ids.next().flatten(), ids.next().flatten(), ids.next().flatten()) {
            (Some(uid), Some(gid), Some(count)) => Some(IdRange { uid, gid, count }),
            _ => None,
        };
        let cgroup = args.next()?.into();
        let layer = args.next()?.into();
        let held_socket = HeldSocket::from_arg(args.next()?.to_str()?);
        let tasks = args.map(PathBuf::from).collect();
        Some(Self {
            dir,
            log,
            log_size,
            log_files,
            streams,
            namespaces,
            oom_file,
            ids,
            cgroup,
            layer,
            held_socket,
            tasks,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_round_trip() {
        let sent = Settings {
            dir: "/run/box".into(),
            log: "/var/log".into(),
            log_size: 20,
            log_files: 3,
            streams: StreamSettings { terminal: false, stdin: true, stdin_once: true },
            namespaces: 1 << 40,
            oom_file: "/sys/events".into(),
            ids: Some(IdRange { uid: 100_000, gid: 200_000, count: 65_536 }),
            cgroup: "/sys/box".into(),
            layer: "/layers/box".into(),
            held_socket: Some(HeldSocket { name: "a.sock".to_owned(), uid: 1, gid: 2, mode: 3 }),
            tasks: ["/sys/cpu/tasks", "/sys/pids/tasks"].map(PathBuf::from).into(),
        };
        let decoded = Settings::decode(&sent.encode()).unwrap();
        assert_eq!(decoded.encode(), sent.encode());
        assert_eq!((decoded.log_files, decoded.tasks.len(), decoded.streams), (3, 2, sent.streams));
    }
}
