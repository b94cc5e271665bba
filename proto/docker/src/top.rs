//! The ps(1) columns of `docker top`.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use shoal_proto::v1::Process;

use crate::{Value, object};

/// The reason why ps(1) options are not supported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PsError {
    /// The options do not select a known format.
    #[error("unsupported ps options {0:?}: expected -o COLUMNS, -ef or aux")]
    Options(String),
    /// `-o` names an unknown column.
    #[error("unknown column {0:?}; valid values: {names}", names = COLUMNS.map(|(name, ..)| name).join(", "))]
    Column(String),
}

/// Supported columns: ps(1) keyword, row field and header.
const COLUMNS: [(&str, &str, &str); 20] = [
    ("pid", "PID", "PID"),
    ("ppid", "PPID", "PPID"),
    ("user", "UID", "USER"),
    ("uid", "UID", "UID"),
    ("euser", "UID", "EUSER"),
    ("ruser", "UID", "RUSER"),
    ("uname", "UID", "USER"),
    ("c", "C", "C"),
    ("%cpu", "C", "%CPU"),
    ("pcpu", "C", "%CPU"),
    ("stime", "STIME", "STIME"),
    ("start", "STIME", "STARTED"),
    ("tty", "TTY", "TT"),
    ("tt", "TTY", "TT"),
    ("time", "TIME", "TIME"),
    ("cputime", "TIME", "TIME"),
    ("cmd", "CMD", "CMD"),
    ("args", "CMD", "COMMAND"),
    ("command", "CMD", "COMMAND"),
    ("comm", "COMM", "COMMAND"),
];

/// Converts ps(1) options to `(field, header)` columns.
///
/// # Errors
///
/// Returns an error for an unsupported option or column.
pub fn columns(text: &str) -> Result<Vec<(&'static str, &'static str)>, PsError> {
    let listed = match text.trim_start_matches('-') {
        "" | "e" | "f" | "ef" | "A" => {
            let defaults = ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"];
            return Ok(defaults.map(|name| (name, name)).to_vec());
        }
        "aux" | "waux" | "auxww" | "axu" | "ux" | "u" => "user pid %cpu tty start time command",
        _ => text
            .find('o')
            .filter(|at| text[..*at].chars().all(|letter| "-eaxA ".contains(letter)))
            .map(|at| text[at + 1..].trim())
            .ok_or_else(|| PsError::Options(text.to_owned()))?,
    };
    let names = listed.split([',', ' ']).filter(|name| !name.is_empty());
    let column = |name: &str| {
        let known = COLUMNS.iter().find(|(own, ..)| *own == name);
        let known = known.map(|(_, field, head)| (*field, *head));
        known.ok_or_else(|| PsError::Column(name.to_owned()))
    };
    names.map(column).collect()
}

/// Returns the fields that [`columns`] refers to, with times in `zone`.
pub fn fields(process: &Process, zone: &TimeZone) -> Value {
    let seconds = process.cpu_ms / 1000;
    object! {
        "UID": &process.user,
        "PID": process.pid.to_string(),
        "PPID": process.parent.to_string(),
        "C": (process.cpu_share / 10).to_string(),
        "STIME": started(&process.started, zone),
        "TTY": &process.terminal,
        "TIME": format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60),
        "CMD": &process.command,
        "COMM": program(&process.command),
    }
}

/// Returns the executable's base name from a command line.
fn program(command: &str) -> &str {
    let path = command.split(' ').next().unwrap_or_default();
    path.rsplit('/').next().unwrap_or_default()
}

/// Formats a Unix timestamp as `14:05`.
fn started(seconds: &str, zone: &TimeZone) -> String {
    let at = seconds.parse().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    at.map(|at| at.to_zoned(zone.clone()).strftime("%H:%M").to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ps_options_select_columns() {
        let heads = |text: &str| {
            let heads = columns(text)?.into_iter().map(|(_, head)| head);
            Ok::<_, PsError>(heads.collect::<Vec<_>>().join(" "))
        };
        assert_eq!(heads("").unwrap(), "UID PID PPID C STIME TTY TIME CMD");
        assert_eq!(heads("-ef"), heads(""));
        for text in ["-o pid,cmd", "-opid,cmd", "-eo pid,cmd", "-e -o pid,cmd", "o pid,cmd"] {
            assert_eq!(heads(text).unwrap(), "PID CMD", "{text}");
        }
        assert_eq!(heads("aux").unwrap(), "USER PID %CPU TT STARTED TIME COMMAND");
        assert!(heads("-o pid,vsz").unwrap_err().to_string().contains("ppid"));
        assert!(heads("--forest").is_err());
        assert_eq!(program("/bin/sleep 100"), "sleep");
    }
}
