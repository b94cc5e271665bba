use std::time::{Duration, Instant, UNIX_EPOCH};

use super::is_log_read;
use super::lines::MAX_LINE;
use super::query::LogQuery;
use super::reader::{LogEntry, LogReader, LogStep};
use super::sink::Sink;
use super::time;
use super::writer::Stream;

#[test]
fn times_read_back_as_written() {
    for (seconds, text) in [
        (0, "1970-01-01T00:00:00.000000000Z"),
        (951_782_400, "2000-02-29T00:00:00.000000000Z"),
        (1_735_689_599, "2024-12-31T23:59:59.000000000Z"),
    ] {
        let at = UNIX_EPOCH + Duration::from_secs(seconds);
        assert_eq!(time::format(at), text);
        assert_eq!(time::parse(text), Some(at));
    }
    assert_eq!(time::parse("yesterday"), None);
}

pub(super) fn entries(reader: &mut LogReader) -> Vec<LogEntry> {
    let mut entries = Vec::new();
    loop {
        match reader.step().unwrap() {
            LogStep::Entry(entry) => entries.push(entry),
            LogStep::Skipped => {}
            LogStep::End => return entries,
        }
    }
}

fn lines(reader: &mut LogReader) -> Vec<String> {
    entries(reader).iter().map(|entry| String::from_utf8_lossy(&entry.line).into_owned()).collect()
}

#[test]
fn a_log_reads_back_through_rotation_and_split_writes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut writer = Sink::open(&path, 400, 4).unwrap();
    let mut reader = LogReader::open(&path, LogQuery::default()).unwrap();
    let mut expected = Vec::new();
    let mut seen = Vec::new();
    for number in 0..20 {
        let text = format!("line {number} \"quoted\" \\ \u{1} ü");
        let (first, second) = text.as_bytes().split_at(7);
        writer.write(Stream::Stdout, first);
        writer.write(Stream::Stdout, second);
        writer.write(Stream::Stdout, b"\n");
        expected.push(text);
        seen.extend(lines(&mut reader));
    }
    assert_eq!(seen, expected);
    let mut tail =
        LogReader::open(&path, LogQuery { tail: Some(3), ..LogQuery::default() }).unwrap();
    assert_eq!(lines(&mut tail), expected[17..]);
    assert!(!dir.path().join("log.4").exists());
}

#[test]
fn the_end_of_a_log_without_a_newline_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut writer = Sink::open(&path, 1 << 20, 2).unwrap();
    writer.write(Stream::Stderr, b"no end\xff");
    let mut reader = LogReader::open(&path, LogQuery::default()).unwrap();
    assert!(lines(&mut reader).is_empty());
    writer.flush_partial(Stream::Stderr);
    assert_eq!(lines(&mut reader), ["no end\u{fffd}"]);
}

#[test]
fn long_lines_are_split_without_loss() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut writer = Sink::open(&path, 64 << 20, 2).unwrap();
    let at_limit = "x".repeat(MAX_LINE);
    // The limit falls inside a multi-byte character.
    let longer = format!("{}ü{}", "y".repeat(MAX_LINE - 1), "z".repeat(10));
    for line in [&at_limit, &longer] {
        for piece in line.as_bytes().chunks(16 << 10) {
            writer.write(Stream::Stdout, piece);
        }
        writer.write(Stream::Stdout, b"\n");
    }
    let mut reader = LogReader::open(&path, LogQuery::default()).unwrap();
    let read = lines(&mut reader);
    assert!(read[0] == at_limit, "{} bytes of {}", read[0].len(), at_limit.len());
    assert_eq!(read.len(), 3);
    assert!(read[1..].concat() == longer, "lines must be split at a character boundary");
}

/// A polling follower runs concurrently with the writer, for several file sizes and counts.
#[test]
fn a_follower_gets_every_line_whatever_the_rotation() {
    for (size, files) in [(200, 1), (200, 2), (5000, 1), (5000, 3)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = Sink::open(&path, size, files).unwrap();
        let mut reader = LogReader::open(&path, LogQuery::default()).unwrap();
        let write = std::thread::spawn(move || {
            for number in 0..20_000 {
                while writer.is_blocked() {
                    std::thread::sleep(Duration::from_millis(1));
                    writer.try_unblock();
                }
                writer.write(Stream::Stdout, format!("line {number}\n").as_bytes());
            }
        });
        let mut seen = Vec::new();
        while !write.is_finished() {
            seen.extend(lines(&mut reader));
            std::thread::sleep(Duration::from_millis(3));
        }
        write.join().unwrap();
        seen.extend(lines(&mut reader));
        let missing =
            (0..20_000).find(|number| seen.get(*number) != Some(&format!("line {number}")));
        assert_eq!((missing, seen.len()), (None, 20_000), "{files} files of {size} bytes");
        drop(reader);
        // The backlog kept for the reader is deleted at the next rotation.
        let mut writer = Sink::open(&path, size, files).unwrap();
        (0..1000).for_each(|_| writer.write(Stream::Stdout, b"more\n"));
        assert_eq!(dir.path().read_dir().unwrap().count(), files as usize);
    }
}

#[test]
fn stalled_reader_gets_gap_marker() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut writer = Sink::open(&path, 100, 1).unwrap();
    writer.write(Stream::Stdout, b"first\n");
    let mut reader = LogReader::open(&path, LogQuery::default()).unwrap();
    assert_eq!(lines(&mut reader), ["first"]);
    assert!(is_log_read(&path));
    let begun = Instant::now();
    while !writer.is_blocked() {
        writer.write(Stream::Stdout, b"on and on\n");
    }
    while writer.is_blocked() {
        assert!(begun.elapsed() < Duration::from_secs(20), "the writer is still blocked");
        std::thread::sleep(Duration::from_millis(50));
        writer.try_unblock();
    }
    writer.write(Stream::Stdout, b"last\n");
    let read = entries(&mut reader);
    let is_gap = |entry: &LogEntry| entry.line.starts_with(b"(lines are missing here");
    let gap = read.iter().position(is_gap).unwrap();
    // A client that resumes after the marker must receive the following entries.
    assert!(read[gap].time < read[gap + 1].time, "{read:?}");
    assert_eq!(read.last().unwrap().line, b"last");
    drop(reader);
    assert!(!is_log_read(&path));
}

#[test]
fn non_following_reader_stops_at_initial_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut writer = Sink::open(&path, 1 << 20, 2).unwrap();
    let mut written = Vec::new();
    for (line, tail) in [("one", None), ("two", Some(5)), ("three", Some(5))] {
        writer.write(Stream::Stdout, format!("{line}\n").as_bytes());
        written.push(line);
        let query = LogQuery { until_now: true, tail, ..LogQuery::default() };
        let mut reader = LogReader::open(&path, query).unwrap();
        writer.write(Stream::Stdout, b"later\n");
        assert_eq!(lines(&mut reader), written);
        written.push("later");
    }
}

#[test]
fn followed_tail_includes_every_line_written_after_opening() {
    for (before, expected) in [("", &["c", "d"][..]), ("a\nb\n", &["b", "c", "d"])] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let write = |text: &str| {
            Sink::open(&path, 1 << 20, 2).unwrap().write(Stream::Stdout, text.as_bytes());
        };
        if !before.is_empty() {
            write(before);
        }
        let query = LogQuery { tail: Some(1), ..LogQuery::default() };
        let mut reader = LogReader::open(&path, query).unwrap();
        write("c\nd\n");

        assert!(!reader.is_drained());
        assert_eq!(lines(&mut reader), expected);
        assert!(reader.is_drained());
    }
}

#[test]
fn reader_detects_removed_log() {
    for (count, is_cut_short) in [(1, false), (20, true)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut writer = Sink::open(&path, 400, 10).unwrap();
        (0..count).for_each(|_| writer.write(Stream::Stdout, b"line\n"));
        let query = LogQuery { until_now: true, ..LogQuery::default() };
        let mut reader = LogReader::open(&path, query).unwrap();
        drop(dir);
        assert_eq!(lines(&mut reader).len() < count, is_cut_short);
        assert_eq!(reader.was_removed_early(), is_cut_short);
    }
}
