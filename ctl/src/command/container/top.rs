//! Implements `ctl top`, which lists a container's processes.

use std::process::ExitCode;

use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use shoal_docker::object;
use shoal_proto::v1::{ContainerRequest, Process};

use crate::client::Client;
use crate::command::Listing;
use crate::ui::listing::{Row, Table};

/// Display the running processes of a container.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl top web\n  ctl top web -o pid,time,cmd\n  ctl top web aux"
)]
pub(crate) struct Top {
    #[command(flatten)]
    listing: Listing,
    /// Container, followed by ps(1) options: -o COLUMNS, -ef or aux
    #[arg(required = true, trailing_var_arg = true, value_names = ["CONTAINER", "OPTIONS"])]
    words: Vec<String>,
}

pub(super) async fn run(client: &mut Client, args: Top) -> anyhow::Result<ExitCode> {
    let mut words = args.words.into_iter();
    let container = words.next().unwrap_or_default();
    let heads = columns(&words.collect::<Vec<_>>()).map_err(anyhow::Error::msg)?;
    let request = ContainerRequest { container };
    let processes = client.containers.top_container(request).await?.into_inner().processes;
    let rows: Vec<Row> = processes.iter().map(row).collect();
    let shown: Vec<&'static str> = heads.iter().map(|(field, _)| *field).collect();
    args.listing.print(Table { headers: &heads, shown: &shown }, &rows, &processes)?;
    Ok(ExitCode::SUCCESS)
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
fn columns(options: &[String]) -> Result<Vec<(&'static str, &'static str)>, String> {
    let text = options.join(" ");
    let listed = match text.trim_start_matches('-') {
        "" | "e" | "f" | "ef" | "A" => {
            let defaults = ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"];
            return Ok(defaults.map(|name| (name, name)).to_vec());
        }
        "aux" | "axu" | "ux" | "u" => "user pid %cpu tty start time command",
        _ => text
            .find('o')
            .filter(|at| text[..*at].chars().all(|letter| "-eaxA ".contains(letter)))
            .map(|at| text[at + 1..].trim())
            .ok_or_else(|| {
                format!("unsupported ps options {text:?}: expected -o COLUMNS, -ef or aux")
            })?,
    };
    let names = listed.split([',', ' ']).filter(|name| !name.is_empty());
    let column = |name: &str| {
        let known = COLUMNS.iter().find(|(own, ..)| *own == name);
        let known = known.map(|(_, field, head)| (*field, *head));
        let names = || COLUMNS.map(|(own, ..)| own).join(", ");
        known.ok_or_else(|| format!("unknown column {name:?}; valid values: {}", names()))
    };
    names.map(column).collect()
}

fn row(process: &Process) -> Row {
    let seconds = process.cpu_ms / 1000;
    let fields = object! {
        "UID": &process.user,
        "PID": process.pid.to_string(),
        "PPID": process.parent.to_string(),
        "C": (process.cpu_share / 10).to_string(),
        "STIME": started(&process.started),
        "TTY": &process.terminal,
        "TIME": format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60),
        "CMD": &process.command,
        "COMM": program(&process.command),
    };
    Row::new(process.pid.to_string(), fields)
}

/// Returns the executable's base name from a command line.
fn program(command: &str) -> &str {
    let path = command.split(' ').next().unwrap_or_default();
    path.rsplit('/').next().unwrap_or_default()
}

/// Formats a Unix timestamp as `14:05` in the local time zone.
fn started(seconds: &str) -> String {
    let at = seconds.parse().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    at.map(|at| at.to_zoned(TimeZone::system()).strftime("%H:%M").to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ps_options_select_columns() {
        let heads = |text: &str| {
            let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
            let heads = columns(&words)?.into_iter().map(|(_, head)| head);
            Ok::<_, String>(heads.collect::<Vec<_>>().join(" "))
        };
        assert_eq!(heads("").unwrap(), "UID PID PPID C STIME TTY TIME CMD");
        assert_eq!(heads("-ef"), heads(""));
        for text in ["-o pid,cmd", "-opid,cmd", "-eo pid,cmd", "-e -o pid,cmd", "o pid,cmd"] {
            assert_eq!(heads(text).unwrap(), "PID CMD", "{text}");
        }
        assert_eq!(heads("aux").unwrap(), "USER PID %CPU TT STARTED TIME COMMAND");
        assert!(heads("-o pid,vsz").unwrap_err().contains("ppid"));
        assert!(heads("--forest").is_err());
        assert_eq!(program("/bin/sleep 100"), "sleep");
    }
}
