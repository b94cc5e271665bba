//! Coming back to a container whose agent was stopped meanwhile. It has run on: its log has what it has
//! written, and the next agent tells how it ends.

use std::io::{self, IsTerminal, Write};
use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{
    AttachResponse, ContainerLogsRequest, LogEntry, LogStream, WaitContainerRequest,
};
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::logs::has_ended;
use super::run::open;
use super::session::Input;
use crate::stream_resume::{RETRY, ask_again, is_over};

/// How far a stream was shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// Lines that have ended.
    lines: u64,
    /// Bytes of the next.
    bytes: u64,
}

impl Place {
    fn after(self, entry: &LogEntry) -> Self {
        match entry.unfinished {
            true => Self { bytes: self.bytes + entry.line.len() as u64, ..self },
            false => Self { lines: self.lines + 1, bytes: 0 },
        }
    }
}

/// A container that somebody is attached to, with what was shown of its output: where to go on in its log.
pub(super) struct Attached<'a> {
    container: &'a str,
    since: Timestamp,
    last: Timestamp,
    /// Standard output and error.
    shown: [Place; 2],
    /// That counts from the beginning of its run, as the log does.
    from_start: bool,
    /// The log may not have had all that it wrote meanwhile, or not as it was written.
    has_gap: bool,
}

/// What there is to come back to.
pub(super) enum Back {
    /// The container's streams.
    Streams(Box<Streaming<AttachResponse>>, mpsc::Sender<Input>),
    /// Its end, with its exit code.
    End(i32),
}

fn order(time: &Timestamp) -> (i64, i32) {
    (time.seconds, time.nanos)
}

impl<'a> Attached<'a> {
    /// What it writes from now on is shown. `from_start`: it does not run yet.
    pub(super) fn new(container: &'a str, from_start: bool) -> Self {
        let (now, shown) = (timestamp(SystemTime::now()), Default::default());
        Self { container, since: now, last: now, shown, from_start, has_gap: false }
    }

    /// Notes what was shown of a stream.
    pub(super) fn note(&mut self, stream: LogStream, bytes: &[u8]) {
        self.last = timestamp(SystemTime::now());
        let place = &mut self.shown[stream as usize];
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let last = lines.next_back().unwrap_or_default().len() as u64;
        match lines.count() as u64 {
            0 => place.bytes += last,
            ended => *place = Place { lines: place.lines + ended, bytes: last },
        }
    }

    /// What was not shown yet of an entry of the log. `passed`: how far the entries before it have come; none for the first.
    fn rest<'e>(
        &mut self,
        entry: &'e LogEntry,
        passed: &mut Option<[Place; 2]>,
    ) -> Option<&'e [u8]> {
        if let [out, err] = &entry.after[..] {
            let after = [out, err].map(|one| Place { lines: one.lines, bytes: one.bytes });
            if self.from_start {
                self.has_gap |= after.iter().zip(&self.shown).any(|(after, shown)| after > shown);
                *passed = Some(after);
            }
            // Who has come later does not know how much was before him.
            self.has_gap |= passed.is_none();
        }
        let stream = entry.stream() as usize;
        let (passed, shown) =
            (&mut passed.get_or_insert_default()[stream], &mut self.shown[stream]);
        let from = std::mem::replace(passed, passed.after(entry));
        let time = entry.time.unwrap_or_default();
        // What is newer than all that has come was not shown, however it is counted.
        if order(&time) > order(&self.last) {
            self.last = time;
        } else if passed <= shown {
            return None;
        }
        let begun =
            if from.lines == shown.lines { shown.bytes.saturating_sub(from.bytes) } else { 0 };
        *shown = (*passed).max(*shown);
        Some(entry.line.get(begun as usize..).unwrap_or_default())
    }

    /// Goes on where the connection has ended: with the container's terminal, where it has one; else with its
    /// log, which loses nothing, until it ends.
    pub(super) async fn come_back(
        &mut self,
        client: &mut ContainersClient<Channel>,
        stdin: bool,
        tty: bool,
    ) -> anyhow::Result<Back> {
        if tty {
            let opened = ask_again(async || open(client, self.container, stdin, false).await).await;
            match opened {
                Ok((output, input)) => {
                    let now = timestamp(SystemTime::now());
                    self.show(client, Some(now)).await?;
                    return Ok(Back::Streams(Box::new(output), input));
                }
                // It has ended.
                Err(status)
                    if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => {}
                Err(status) => return Err(status.into()),
            }
        }
        while !self.show(client, None).await? {
            tokio::time::sleep(RETRY).await;
        }
        let code = exit_code(client, self.container, true).await?;
        if self.has_gap {
            let words =
                "the agent was stopped meanwhile, and the output since then may not be whole";
            // Who takes it for a result must not take it for a good one.
            if code == 0 && !io::stdout().is_terminal() {
                anyhow::bail!("{words}; the command has ended with 0");
            }
            crate::ui::output::note(format_args!("warning: {words}"));
        }
        Ok(Back::End(code))
    }

    /// Shows what the log has, until then or until the container ends. False: the agent was stopped before.
    async fn show(
        &mut self,
        client: &mut ContainersClient<Channel>,
        until: Option<Timestamp>,
    ) -> anyhow::Result<bool> {
        let request = ContainerLogsRequest {
            container: self.container.to_owned(),
            follow: until.is_none(),
            tail: -1,
            since: Some(self.since),
            until,
        };
        let opened = ask_again(async || client.container_logs(request.clone()).await).await;
        let mut entries = match opened {
            Ok(entries) => entries.into_inner(),
            // It has been removed, or keeps none.
            Err(status) if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => {
                self.has_gap = true;
                return Ok(true);
            }
            Err(status) => return Err(status.into()),
        };
        let mut passed = None;
        loop {
            match entries.message().await {
                Ok(Some(entry)) => {
                    if let Some(rest) = self.rest(&entry, &mut passed) {
                        // A log has U+FFFD for what is no text.
                        self.has_gap |= rest.windows(3).any(|one| one == "\u{fffd}".as_bytes());
                        print(&entry, rest)?;
                    }
                }
                Ok(None) => return Ok(until.is_some() || has_ended(client, self.container).await?),
                Err(status) if status.code() == Code::ResourceExhausted => {
                    self.has_gap = true;
                    return Ok(until.is_some() || has_ended(client, self.container).await?);
                }
                Err(status) if is_over(&status) => return Ok(false),
                Err(status) => return Err(status.into()),
            }
        }
    }
}

fn print(entry: &LogEntry, rest: &[u8]) -> io::Result<()> {
    let write = |to: &mut dyn Write| {
        to.write_all(rest)?;
        if !entry.unfinished {
            to.write_all(b"\n")?;
        }
        to.flush()
    };
    match entry.stream() {
        LogStream::Stdout => write(&mut io::stdout()),
        LogStream::Stderr => write(&mut io::stderr()),
    }
}

/// Waits for a container's end, over restarts of its agent. `again`: there was one already.
pub(super) async fn exit_code(
    client: &mut ContainersClient<Channel>,
    container: &str,
    again: bool,
) -> Result<i32, Status> {
    let mut request = WaitContainerRequest { container: container.to_owned(), next: false, again };
    let ask = async || {
        let asked = request.clone();
        request.again = true;
        client.wait_container(asked).await
    };
    Ok(ask_again(ask).await?.into_inner().exit_code)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::StreamPlace;

    use super::*;

    fn entry(seconds: i64, line: &str) -> LogEntry {
        let time = Some(Timestamp { seconds, nanos: 0 });
        LogEntry { time, line: line.as_bytes().to_vec(), ..LogEntry::default() }
    }

    fn show(attached: &mut Attached<'_>, log: &[LogEntry]) -> Vec<String> {
        let mut passed = None;
        let rests = log.iter().filter_map(|entry| attached.rest(entry, &mut passed));
        rests.map(|rest| String::from_utf8_lossy(rest).into_owned()).collect()
    }

    /// It has been shown two lines and a half, by the third second.
    fn attached(from_start: bool) -> Attached<'static> {
        let mut attached = Attached::new("a", from_start);
        attached.note(LogStream::Stdout, b"one\ntwo\nth");
        attached.note(LogStream::Stdout, b"re");
        attached.note(LogStream::Stderr, b"other\n");
        attached.last = Timestamp { seconds: 3, nanos: 0 };
        attached
    }

    #[test]
    fn the_log_goes_on_where_the_stream_has_ended() {
        let mut attached = attached(true);
        let piece = LogEntry { unfinished: true, ..entry(2, "thr") };
        let log = [entry(1, "one"), entry(2, "two"), piece, entry(3, "ee"), entry(3, "four")];
        assert_eq!(show(&mut attached, &log), ["e", "four"]);
        assert_eq!(show(&mut attached, &log), [""; 0], "and each once");
        assert!(!attached.has_gap);
    }

    #[test]
    fn lines_that_have_rotated_away_are_a_gap_unless_they_were_shown() {
        let head = |out, err, line| {
            let after = [out, err].map(|lines| StreamPlace { lines, bytes: 0 }).to_vec();
            [LogEntry { after, ..entry(2, line) }]
        };
        for (from_start, log, rest, has_gap) in [
            (true, head(2, 1, "three"), &["e"][..], false),
            (true, head(3, 1, "four"), &["four"], true),
            (true, head(2, 2, "three"), &["e"], true),
            (false, head(9, 0, "two"), &[], true),
        ] {
            let mut attached = attached(from_start);
            assert_eq!(show(&mut attached, &log), rest);
            assert_eq!(attached.has_gap, has_gap, "{log:?}");
        }
    }
}
