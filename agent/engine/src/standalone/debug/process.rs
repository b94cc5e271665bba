//! Finds the main process of a container and the IDs that it runs with (proc_pid_status(5)).

use procfs_core::FromBufRead;
use procfs_core::process::Status;
use shoal_runtime::{IdRange, Runtime};

use crate::host::read_lossy;

/// The process that runs a container's command, as seen from inside the container.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MainProcess {
    pub(super) pid: u32,
    /// `UID:GID`. These are current, so they differ from the spec's if the command has changed them.
    pub(super) user: String,
    /// Supplementary group IDs.
    pub(super) groups: Vec<String>,
    /// Whether the container has a user namespace.
    pub(super) is_remapped: bool,
}

impl MainProcess {
    /// Returns the main process of container `id`, or `None` if it is not running. `first` is the
    /// host PID of its first process. With `has_init`, the command is a child of that process.
    pub(super) fn find(runtime: &Runtime, id: &str, first: u32, has_init: bool) -> Option<Self> {
        let pids = runtime.processes(id).into_iter();
        // A process chooses its name, which need not be UTF-8.
        let texts = pids.map(|pid| read_lossy(format!("/proc/{pid}/status")));
        let mapping = runtime.id_mapping(id);

        // Init also adopts orphans, which were started after the command.
        texts
            .filter_map(|text| Status::from_buf_read(text.as_bytes()).ok())
            .filter(|status| {
                u32::try_from(if has_init { status.ppid } else { status.pid }) == Ok(first)
            })
            .filter_map(|status| Self::parse(&status, mapping))
            .min_by_key(|process| process.pid)
    }

    /// Translates the host's view of a process whose container has the ID `mapping`.
    fn parse(status: &Status, mapping: Option<IdRange>) -> Option<Self> {
        let (first_uid, first_gid) = mapping.map_or((0, 0), |range| (range.uid, range.gid));
        let uid = status.ruid.checked_sub(first_uid)?;
        let gid = status.rgid.checked_sub(first_gid)?;
        let groups = status.groups.iter().filter_map(|group| group.checked_sub(first_gid));

        Some(Self {
            pid: u32::try_from(*status.nspid.as_ref()?.last()?).ok()?,
            user: format!("{uid}:{gid}"),
            groups: groups.map(|group| group.to_string()).collect(),
            is_remapped: mapping.is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_ids_into_user_namespace() {
        // Of two lines with the same name, the later one counts.
        let text = read_lossy("/proc/self/status")
            + "Uid:\t1070\t1\t1\t1\nGid:\t2071\t1\t1\t1\nGroups:\t2072 \nNSpid:\t900\t7\n";
        let status = &Status::from_buf_read(text.as_bytes()).unwrap();
        let mapping = IdRange { uid: 1000, gid: 2000, count: 100 };
        for (mapping, user, group) in [(None, "1070:2071", "2072"), (Some(mapping), "70:71", "72")]
        {
            let expected = MainProcess {
                pid: 7,
                user: user.to_owned(),
                groups: vec![group.to_owned()],
                is_remapped: mapping.is_some(),
            };
            assert_eq!(MainProcess::parse(status, mapping), Some(expected));
        }
    }
}
