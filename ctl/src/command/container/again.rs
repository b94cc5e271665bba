//! Coming back to a container whose agent was stopped meanwhile. It has run on: its log has what it has
//! written, and the next agent tells how it ends.

use std::io::{self, IsTerminal, Write};
use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::time::timestamp;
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
use crate::resume::{RETRY, ask_again, is_over};

/// How far a stream was shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Place {
    /// Lines that have ended.
    lines: usize,
    /// Bytes of the next.
    bytes: usize,
}

/// A container that somebody is attached to, with what was shown of its output: where to go on in its log.
pub(super) struct Attached<'a> {
    container: &'a str,
    since: Timestamp,
    last: Timestamp,
    /// Standard output and error.
    shown: [Place; 2],
    /// The log has not had all that it wrote meanwhile, or not as it was written.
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
    /// What it writes from now on is shown.
    pub(super) fn new(container: &'a str) -> Self {
        let now = timestamp(SystemTime::now());
        Self { container, since: now, last: now, shown: Default::default(), has_gap: false }
    }

    /// Notes what was shown of a stream.
    pub(super) fn note(&mut self, stream: LogStream, bytes: &[u8]) {
        self.last = timestamp(SystemTime::now());
        let place = &mut self.shown[stream as usize];
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let last = lines.next_back().unwrap_or_default().len();
        match lines.count() {
            0 => place.bytes += last,
            ended => *place = Place { lines: place.lines + ended, bytes: last },
        }
    }

    /// What was not shown yet of a line of the log. `passed` counts its lines from the beginning.
    fn rest<'e>(&mut self, entry: &'e LogEntry, passed: &mut [usize; 2]) -> Option<&'e [u8]> {
        let stream = entry.stream() as usize;
        let time = entry.time.unwrap_or_default();
        passed[stream] += 1;
        let place = &mut self.shown[stream];
        // What is newer than all that has come was not shown, though older lines are gone from the log.
        if order(&time) <= order(&self.last) && passed[stream] <= place.lines {
            return None;
        }
        let begun = place.bytes.min(entry.line.len());
        *place = Place { lines: place.lines + 1, bytes: 0 };
        if order(&time) > order(&self.last) {
            self.last = time;
        }
        Some(&entry.line[begun..])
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
            let words = "the agent was stopped meanwhile, and the output since then is not whole";
            // Who takes it for a result must not take it for a good one.
            if code == 0 && !io::stdout().is_terminal() {
                anyhow::bail!("{words}; the command has ended with 0");
            }
            crate::output::note(format_args!("warning: {words}"));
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
        let mut passed = [0; 2];
        loop {
            match entries.message().await {
                Ok(Some(entry)) => {
                    if let Some(rest) = self.rest(&entry, &mut passed) {
                        // A log has U+FFFD for what is no text.
                        self.has_gap |= rest.windows(3).any(|one| one == "\u{fffd}".as_bytes());
                        print(entry.stream(), rest)?;
                    }
                }
                Ok(None) => return Ok(until.is_some() || has_ended(client, self.container).await?),
                Err(status) if is_over(&status) => return Ok(false),
                Err(status) => return Err(status.into()),
            }
        }
    }
}

fn print(stream: LogStream, line: &[u8]) -> io::Result<()> {
    let write = |to: &mut dyn Write| {
        to.write_all(line)?;
        to.write_all(b"\n")?;
        to.flush()
    };
    match stream {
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
    use super::*;

    fn entry(seconds: i64, line: &str) -> LogEntry {
        let time = Some(Timestamp { seconds, nanos: 0 });
        LogEntry { time, line: line.as_bytes().to_vec(), ..LogEntry::default() }
    }

    #[test]
    fn the_log_goes_on_where_the_stream_has_ended() {
        let mut attached = Attached::new("a");
        attached.note(LogStream::Stdout, b"one\ntwo\nth");
        attached.note(LogStream::Stdout, b"re");
        attached.note(LogStream::Stderr, b"other\n");
        attached.last = Timestamp { seconds: 3, nanos: 0 };
        let lines = [entry(1, "one"), entry(2, "two"), entry(3, "three"), entry(3, "four")];
        let mut show = |lines: &[LogEntry]| {
            let mut passed = [0; 2];
            let rests = lines.iter().filter_map(|line| attached.rest(line, &mut passed));
            rests.map(|rest| String::from_utf8_lossy(rest).into_owned()).collect::<Vec<_>>()
        };
        assert_eq!(show(&lines), ["e", "four"]);
        assert_eq!(show(&lines), [""; 0], "and each once");
        // The oldest have gone meanwhile.
        assert_eq!(show(&[entry(3, "four"), entry(5, "five")]), ["five"]);
    }
}
