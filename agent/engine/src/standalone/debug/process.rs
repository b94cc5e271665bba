//! Finds the main process of a container and the IDs that it runs with (proc_pid_status(5)).

use std::fs;

use shoal_runtime::{IdRange, Runtime};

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
        let statuses = pids.filter_map(|pid| fs::read(format!("/proc/{pid}/status")).ok());
        let statuses = statuses.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let field = if has_init { "PPid" } else { "Pid" };
        let mapping = runtime.id_mapping(id);

        // Init also adopts orphans, which were started after the command.
        statuses
            .filter(|status| numbers(status, field) == [first])
            .filter_map(|status| Self::parse(&status, mapping))
            .min_by_key(|process| process.pid)
    }

    /// Parses the host's view of a process whose container has the ID `mapping`.
    fn parse(status: &str, mapping: Option<IdRange>) -> Option<Self> {
        let (first_uid, first_gid) = mapping.map_or((0, 0), |range| (range.uid, range.gid));
        let uid = numbers(status, "Uid").first()?.checked_sub(first_uid)?;
        let gid = numbers(status, "Gid").first()?.checked_sub(first_gid)?;
        let groups = numbers(status, "Groups").into_iter();
        let groups = groups.filter_map(|group| group.checked_sub(first_gid));

        Some(Self {
            pid: *numbers(status, "NSpid").last()?,
            user: format!("{uid}:{gid}"),
            groups: groups.map(|group| group.to_string()).collect(),
            is_remapped: mapping.is_some(),
        })
    }
}

/// Returns the numbers in the line `field` of a status file.
fn numbers(status: &str, field: &str) -> Vec<u32> {
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_default().split_whitespace().filter_map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_ids_into_user_namespace() {
        let status =
            "Pid:\t900\nUid:\t1070\t1070\nGid:\t2071\t2071\nGroups:\t2072 \nNSpid:\t900\t7\n";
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
