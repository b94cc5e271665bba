//! Reattaches to a container after an agent restart. The container keeps running, so missed output
//! is replayed from its log and the new agent reports its exit code.

use std::io::{self, IsTerminal, Write};
use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::containers_client::ContainersClient;
use shoal_proto::v1::{
    AttachResponse, ContainerLogsRequest, LogEntry, LogStream, WaitContainerRequest,
};
use shoal_rpc::client::Transport;
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

use super::attach_stdio::Input;
use super::logs::has_exited;
use super::run::open;
use crate::stream_resume::{RETRY_INTERVAL, should_reconnect, with_retry};

/// A position in an output stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct StreamPosition {
    /// Number of complete lines.
    lines: u64,
    /// Byte offset within the current line.
    bytes: u64,
}

impl StreamPosition {
    fn after(self, entry: &LogEntry) -> Self {
        match entry.partial {
            true => Self { bytes: self.bytes + entry.line.len() as u64, ..self },
            false => Self { lines: self.lines + 1, bytes: 0 },
        }
    }
}

/// Tracks how much of an attached container's output was shown, so that it can resume from the log.
pub(super) struct OutputTracker<'a> {
    container: &'a str,
    /// When tracking began. The log is replayed from this time.
    since: Timestamp,
    /// Time of the newest output that was shown.
    last_output_at: Timestamp,
    /// Positions shown so far in stdout and stderr.
    shown: [StreamPosition; 2],
    /// Whether `shown` counts from the start of the container's run, as the log does.
    from_start: bool,
    /// Whether replayed output may be incomplete or altered.
    has_gap: bool,
}

/// The result of reattaching.
pub(super) enum Reattached {
    /// The container's reopened streams.
    Streams(Box<Streaming<AttachResponse>>, mpsc::Sender<Input>),
    /// The container exited with this code.
    Exited(i32),
}

fn sort_key(time: &Timestamp) -> (i64, i32) {
    (time.seconds, time.nanos)
}

impl<'a> OutputTracker<'a> {
    /// Starts tracking output from now. Set `from_start` if the container has not started yet.
    pub(super) fn new(container: &'a str, from_start: bool) -> Self {
        let (now, shown) = (timestamp(SystemTime::now()), Default::default());
        Self { container, since: now, last_output_at: now, shown, from_start, has_gap: false }
    }

    /// Records that `bytes` of `stream` were shown.
    pub(super) fn record(&mut self, stream: LogStream, bytes: &[u8]) {
        self.last_output_at = timestamp(SystemTime::now());
        let position = &mut self.shown[stream as usize];
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let partial_bytes = lines.next_back().unwrap_or_default().len() as u64;
        match lines.count() as u64 {
            0 => position.bytes += partial_bytes,
            newlines => {
                *position =
                    StreamPosition { lines: position.lines + newlines, bytes: partial_bytes }
            }
        }
    }

    /// Returns the part of a log entry that was not shown yet. `log_position` holds the positions
    /// reached by earlier entries and is `None` for the first.
    fn unseen_part<'e>(
        &mut self,
        entry: &'e LogEntry,
        log_position: &mut Option<[StreamPosition; 2]>,
    ) -> Option<&'e [u8]> {
        // The log states an entry's position only if it may have lost the preceding lines.
        if let [out, err] = &entry.after[..] {
            let entry_start = [out, err]
                .map(|position| StreamPosition { lines: position.lines, bytes: position.bytes });
            if self.from_start {
                self.has_gap |=
                    entry_start.iter().zip(&self.shown).any(|(start, shown)| start > shown);
                *log_position = Some(entry_start);
            }
            // A client that attached late cannot know how much output preceded it.
            self.has_gap |= log_position.is_none() && entry_start != [StreamPosition::default(); 2];
        }

        let stream = entry.stream() as usize;
        let log_position = &mut log_position.get_or_insert_default()[stream];
        let shown = &mut self.shown[stream];
        let from = std::mem::replace(log_position, log_position.after(entry));

        let time = entry.time.unwrap_or_default();
        // An entry newer than all received output was not shown, whatever the positions say.
        if sort_key(&time) > sort_key(&self.last_output_at) {
            self.last_output_at = time;
        } else if log_position <= shown {
            return None;
        }

        // If the start of this line was shown, return only the rest.
        let shown_bytes =
            if from.lines == shown.lines { shown.bytes.saturating_sub(from.bytes) } else { 0 };
        *shown = (*log_position).max(*shown);
        Some(entry.line.get(shown_bytes as usize..).unwrap_or_default())
    }

    /// Resumes after a lost connection. Reattaches if the container has a TTY; otherwise follows
    /// its log until it exits, which avoids losing output.
    pub(super) async fn reattach(
        &mut self,
        client: &mut ContainersClient<Transport>,
        stdin: bool,
        tty: bool,
    ) -> anyhow::Result<Reattached> {
        if tty {
            let opened =
                with_retry(async || open(client, self.container, stdin, false).await).await;
            match opened {
                Ok((output, input)) => {
                    let now = timestamp(SystemTime::now());
                    self.replay_log(client, Some(now)).await?;
                    return Ok(Reattached::Streams(Box::new(output), input));
                }
                // The container has exited.
                Err(status)
                    if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => {}
                Err(status) => return Err(status.into()),
            }
        }

        while !self.replay_log(client, None).await? {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let resumed = true;
        let code = exit_code(client, self.container, resumed).await?;

        if self.has_gap {
            let message = "the agent restarted, so the output may be incomplete";
            // Fail so that scripts do not mistake partial output for a complete result.
            if code == 0 && !io::stdout().is_terminal() {
                anyhow::bail!("{message}; the command exited with code 0");
            }
            crate::ui::output::note(format_args!("warning: {message}"));
        }
        Ok(Reattached::Exited(code))
    }

    /// Prints the log up to `until`, or until the container exits. Returns `false` if the agent
    /// stopped first.
    async fn replay_log(
        &mut self,
        client: &mut ContainersClient<Transport>,
        until: Option<Timestamp>,
    ) -> anyhow::Result<bool> {
        let request = ContainerLogsRequest {
            container: self.container.to_owned(),
            follow: until.is_none(),
            tail: None,
            since: Some(self.since),
            until,
            ..ContainerLogsRequest::default()
        };
        let opened = with_retry(async || client.container_logs(request.clone()).await).await;
        let mut entries = match opened {
            Ok(entries) => entries.into_inner(),
            // The container was removed or has no log.
            Err(status) if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => {
                self.has_gap = true;
                return Ok(true);
            }
            Err(status) => return Err(status.into()),
        };

        let mut log_position = None;
        loop {
            match entries.message().await {
                Ok(Some(entry)) => {
                    if let Some(rest) = self.unseen_part(&entry, &mut log_position) {
                        // The log replaces invalid UTF-8 with U+FFFD.
                        self.has_gap |=
                            rest.windows(3).any(|window| window == "\u{fffd}".as_bytes());
                        print(&entry, rest)?;
                    }
                }
                Ok(None) => return Ok(until.is_some() || has_exited(client, self.container).await?),
                Err(status) if status.code() == Code::ResourceExhausted => {
                    self.has_gap = true;
                    return Ok(until.is_some() || has_exited(client, self.container).await?);
                }
                Err(status) if should_reconnect(&status) => return Ok(false),
                Err(status) => return Err(status.into()),
            }
        }
    }
}

fn print(entry: &LogEntry, rest: &[u8]) -> io::Result<()> {
    let write = |to: &mut dyn Write| {
        to.write_all(rest)?;
        if !entry.partial {
            to.write_all(b"\n")?;
        }
        to.flush()
    };
    match entry.stream() {
        LogStream::Stdout => write(&mut io::stdout()),
        LogStream::Stderr => write(&mut io::stderr()),
    }
}

/// Waits for a container's exit code across agent restarts. Set `resumed` if the agent has already
/// restarted.
pub(super) async fn exit_code(
    client: &mut ContainersClient<Transport>,
    container: &str,
    resumed: bool,
) -> Result<i32, Status> {
    let mut request =
        WaitContainerRequest { container: container.to_owned(), resumed, ..Default::default() };
    let call = async || {
        let attempt = request.clone();
        request.resumed = true;
        let exit = client.wait_container(attempt).await?.into_inner().message().await?;
        exit.ok_or_else(|| Status::unavailable("the agent stopped before the container exited"))
    };
    Ok(with_retry(call).await?.exit_code)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::StreamCursor;

    use super::*;

    fn entry(seconds: i64, line: &str) -> LogEntry {
        let time = Some(Timestamp { seconds, nanos: 0 });
        LogEntry { time, line: line.as_bytes().to_vec(), ..LogEntry::default() }
    }

    fn replay_log(attached: &mut OutputTracker<'_>, log: &[LogEntry]) -> Vec<String> {
        let mut passed = None;
        let rests = log.iter().filter_map(|entry| attached.unseen_part(entry, &mut passed));
        rests.map(|rest| String::from_utf8_lossy(rest).into_owned()).collect()
    }

    /// Returns a tracker that has shown two and a half lines by second 3.
    fn attached(from_start: bool) -> OutputTracker<'static> {
        let mut attached = OutputTracker::new("a", from_start);
        attached.record(LogStream::Stdout, b"one\ntwo\nth");
        attached.record(LogStream::Stdout, b"re");
        attached.record(LogStream::Stderr, b"other\n");
        attached.last_output_at = Timestamp { seconds: 3, nanos: 0 };
        attached
    }

    #[test]
    fn log_resumes_where_stream_stopped() {
        let mut attached = attached(true);
        let piece = LogEntry { partial: true, ..entry(2, "thr") };
        let log = [entry(1, "one"), entry(2, "two"), piece, entry(3, "ee"), entry(3, "four")];
        assert_eq!(replay_log(&mut attached, &log), ["e", "four"]);
        assert_eq!(replay_log(&mut attached, &log), [""; 0], "entries must not be shown twice");
        assert!(!attached.has_gap);
    }

    #[test]
    fn unseen_rotated_lines_are_a_gap() {
        let head = |out, err, line| {
            let after = [out, err].map(|lines| StreamCursor { lines, bytes: 0 }).to_vec();
            [LogEntry { after, ..entry(2, line) }]
        };
        for (from_start, log, rest, has_gap) in [
            (true, head(2, 1, "three"), &["e"][..], false),
            (true, head(3, 1, "four"), &["four"], true),
            (true, head(2, 2, "three"), &["e"], true),
            (false, head(9, 0, "two"), &[], true),
        ] {
            let mut attached = attached(from_start);
            assert_eq!(replay_log(&mut attached, &log), rest);
            assert_eq!(attached.has_gap, has_gap, "{log:?}");
        }
    }
}
