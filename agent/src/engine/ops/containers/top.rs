//! The processes of a container, as `ps -ef` would show them.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_proto::v1::Process;

use crate::host::user;

/// The kernel counts in hundredths of a second in /proc (USER_HZ, proc(5)).
const TICKS: u64 = 100;

/// Of a command; ps(1) cuts them too.
const LONGEST: u64 = 4096;
/// Of all commands together: a container decides how many there are, and how long. Then come names alone.
const ROOM: usize = 1 << 20;

pub(super) fn processes(pids: &[i32]) -> Vec<Process> {
    let (boot, mut room) = (boot_time(), ROOM);
    pids.iter().filter_map(|pid| process(*pid, boot, &mut room)).collect()
}

/// None for one that has ended meanwhile.
fn process(pid: i32, boot: u64, room: &mut usize) -> Option<Process> {
    let folder = format!("/proc/{pid}");
    let stat = fs::read(format!("{folder}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name may hold anything, a closing parenthesis too.
    let (head, rest) = stat.rsplit_once(')')?;
    let name = head.split_once('(')?.1;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let number = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok());
    let cpu = number(11)? + number(12)?;
    let started = boot + number(19)? / TICKS;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let mut command = Vec::new();
    if *room > 0
        && let Ok(file) = fs::File::open(format!("{folder}/cmdline"))
    {
        // One that ends meanwhile has none.
        let _ = file.take(LONGEST).read_to_end(&mut command);
        *room = room.saturating_sub(command.len());
    }
    let command = match command.is_empty() {
        true => format!("[{name}]"),
        false => String::from_utf8_lossy(&command).trim_end_matches('\0').replace('\0', " "),
    };
    let uid = fs::metadata(&folder).map(|found| found.uid()).unwrap_or_default();
    let share = cpu * 1000 / TICKS / (now.saturating_sub(started)).max(1);
    Some(Process {
        // As `docker top` shows.
        user: user::name(uid),
        pid,
        parent: number(1)? as i32,
        started: started.to_string(),
        terminal: terminal(number(4)?),
        cpu_ms: cpu * 1000 / TICKS,
        command,
        cpu_share: u32::try_from(share).unwrap_or(u32::MAX),
    })
}

fn boot_time() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("btime "));
    line.and_then(|time| time.trim().parse().ok()).unwrap_or(0)
}

/// `pts/0`, or `?` for none.
fn terminal(number: u64) -> String {
    let (major, minor) = ((number >> 8) & 0xfff, (number & 0xff) | ((number >> 12) & 0xfff00));
    match major {
        136..=143 => format!("pts/{}", (major - 136) * 256 + minor),
        4 => format!("tty{minor}"),
        _ => "?".to_owned(),
    }
}
