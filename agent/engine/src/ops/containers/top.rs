//! The processes of a container, as `ps -ef` would show them.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::time::{SystemTime, UNIX_EPOCH};

use procfs_core::process::Stat;
use procfs_core::{FromBufReadSI, FromRead, KernelStats};
use shoal_files::procfs::SYSTEM;
use shoal_proto::v1::Process;

use crate::host::{read_lossy, user};

/// Maximum length of one command line in bytes. ps(1) also truncates them.
const MAX_COMMAND_LEN: u64 = 4096;
/// Maximum total size of all command lines in bytes, since the container controls them. Further
/// processes show only their names.
const MAX_TOTAL_COMMAND_LEN: usize = 1 << 20;

pub(super) fn processes(pids: &[i32]) -> Vec<Process> {
    let (boot, mut budget) = (boot_time(), MAX_TOTAL_COMMAND_LEN);
    pids.iter().filter_map(|pid| process(*pid, boot, &mut budget)).collect()
}

/// Reads a process's details from /proc. Returns `None` if it has exited.
fn process(pid: i32, boot: u64, budget: &mut usize) -> Option<Process> {
    let dir = format!("/proc/{pid}");
    let stat = Stat::from_file(format!("{dir}/stat")).ok()?;
    let started = boot + stat.starttime / SYSTEM.ticks_per_second;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());

    let mut command = Vec::new();
    if *budget > 0
        && let Ok(file) = fs::File::open(format!("{dir}/cmdline"))
    {
        // The process may have exited.
        let _ = file.take(MAX_COMMAND_LEN).read_to_end(&mut command);
        *budget = budget.saturating_sub(command.len());
    }
    let command = match command.is_empty() {
        true => format!("[{}]", stat.comm),
        false => String::from_utf8_lossy(&command).trim_end_matches('\0').replace('\0', " "),
    };

    let uid = fs::metadata(&dir).map(|found| found.uid()).unwrap_or_default();
    let cpu_ms = (stat.utime + stat.stime) * 1000 / SYSTEM.ticks_per_second;
    let share = cpu_ms / (now.saturating_sub(started)).max(1);
    Some(Process {
        // Use the host's user name, as `docker top` does.
        user: user::name(uid),
        pid,
        parent: stat.ppid,
        started: started.to_string(),
        terminal: terminal(stat.tty_nr.cast_unsigned().into()),
        cpu_ms,
        command,
        cpu_share: u32::try_from(share).unwrap_or(u32::MAX),
    })
}

fn boot_time() -> u64 {
    let stat = KernelStats::from_buf_read(read_lossy("/proc/stat").as_bytes(), &SYSTEM);
    stat.map_or(0, |stat| stat.btime)
}

/// Formats a TTY device number, such as `pts/0`, or `?` if there is none.
fn terminal(number: u64) -> String {
    let (major, minor) = ((number >> 8) & 0xfff, (number & 0xff) | ((number >> 12) & 0xfff00));
    match major {
        136..=143 => format!("pts/{}", (major - 136) * 256 + minor),
        4 => format!("tty{minor}"),
        _ => "?".to_owned(),
    }
}
