//! Compares [`LogReader`] with a plain read of whole files, for random logs and queries.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use memchr::memmem;
use shoal_fuzz::Random;

use super::query::{LineFilter, LogQuery};
use super::reader::{LogEntry, LogReader, LogStep};
use super::tests::entries;
use super::writer::{Stream, Writer};
use super::{record, rotated, time};

const MAX_FILES: u32 = 6;
const PIECES: [&[u8]; 12] = [
    b"GET /index.html 200 ",
    b"word",
    b"\"",
    b"\\",
    b"\\n",
    b"\t\r",
    b"\x01",
    b"\x1b[0m",
    b"\xff\xc3",
    "größe".as_bytes(),
    b"\",\"time\":\"2999-01-01T00:00:00.000000000Z\"}",
    b"stdout",
];

#[derive(Debug)]
struct Contains(&'static str);

impl LineFilter for Contains {
    fn matches(&self, line: &[u8]) -> bool {
        memmem::find(line, self.0.as_bytes()).is_some()
    }

    fn find_candidate(&self, records: &[u8]) -> Option<usize> {
        memmem::find(records, self.0.as_bytes())
    }
}

fn at(millis: usize) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis as u64)
}

fn random_line(random: &mut Random) -> Vec<u8> {
    let mut line = Vec::new();
    for _ in 0..random.below(6) {
        let piece = random.pick(&PIECES);
        line.extend_from_slice(piece);
    }
    match random.below(1500) {
        0 => line.resize(150_000, b'x'),
        1..10 => line.resize(5000, b'y'),
        10..20 => line.extend_from_slice(b"rare"),
        _ => {}
    }
    if random.below(20) > 0 {
        line.push(b'\n');
    }
    line
}

/// Writes several runs of a container, of which some end in a torn record.
fn write_random_log(path: &Path, random: &mut Random) {
    let max_size = *random.pick(&[3000, 40_000, 200_000, 10_000_000]);
    let mut now = 100_000;
    for _ in 0..=random.below(3) {
        let mut writer = Writer::open(path, max_size, MAX_FILES).unwrap();
        for _ in 0..random.below(1200) {
            now += random.below(3);
            if random.below(400) == 0 {
                now -= random.below(600);
            }
            let stream = *random.pick(&[Stream::Stdout, Stream::Stderr]);
            writer.append(stream, &random_line(random), &time::format(at(now)));
        }

        if random.below(2) == 0 {
            let record = br#"{"log":"word\n","stream":"stdout","time":"1970-01-01T00:00:00.0"#;
            let mut file = fs::File::options().append(true).open(path).unwrap();
            file.write_all(&record[..random.below(record.len())]).unwrap();
        }
        now -= random.below(2) * 300;
    }
}

/// Reads all complete records with the JSON parser.
fn read_plainly(path: &Path) -> Vec<LogEntry> {
    let mut all = Vec::new();
    for file in (0..MAX_FILES).rev().filter_map(|age| fs::read(rotated(path, age)).ok()) {
        let records = file.split_inclusive(|byte| *byte == b'\n');
        all.extend(records.filter(|record| record.ends_with(b"\n")).filter_map(record::parse));
    }
    all
}

fn random_query(all: &[LogEntry], random: &mut Random) -> LogQuery {
    let mut time = |one_in| {
        let entry = all.get(random.below(all.len())).filter(|_| random.below(one_in) == 0);
        entry.map(|entry| entry.time)
    };
    let (since, until) = (time(2), time(4));
    let word = *random.pick(&[None, None, Some("rare"), Some("stdout"), Some("größe")]);
    LogQuery {
        tail: *random.pick(&[None, None, Some(0), Some(1), Some(10), Some(700), Some(1 << 40)]),
        since,
        until,
        filter: word.map(|word| Arc::new(Contains(word)) as Arc<dyn LineFilter>),
        until_now: random.below(2) == 0,
    }
}

fn select_plainly(all: &[LogEntry], query: &LogQuery) -> Vec<LogEntry> {
    let mut selected = all.to_vec();
    selected.retain(|entry| {
        query.since.is_none_or(|since| entry.time >= since)
            && query.until.is_none_or(|until| entry.time <= until)
            && query.filter.as_ref().is_none_or(|filter| filter.matches(&entry.line))
    });
    selected.split_off(query.tail.map_or(0, |lines| selected.len().saturating_sub(lines)))
}

#[test]
fn every_query_returns_what_a_plain_read_selects() {
    for seed in 0..24 {
        let mut random = Random::new(seed << 1);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        write_random_log(&path, &mut random);

        let all = read_plainly(&path);
        for _ in 0..16 {
            let query = random_query(&all, &mut random);
            let read = entries(&mut LogReader::open(&path, query.clone()).unwrap());
            let expected = select_plainly(&all, &query);
            let counts = (read.len(), expected.len());
            assert!(read == expected, "seed {seed}: {query:?}: {counts:?}");
        }
    }
}

#[test]
fn only_a_search_reads_a_large_log_to_return_its_last_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let mut writer = Writer::open(&path, 2 << 20, MAX_FILES).unwrap();
    let filler = format!("{}\n", "x".repeat(900));
    for millis in 0..6000 {
        writer.append(Stream::Stdout, filler.as_bytes(), &time::format(at(millis)));
    }
    writer.append(Stream::Stdout, b"rare\n", &time::format(at(9000)));

    let all = LogQuery::default();
    // The reader pauses after it has decoded 256 KiB or skipped 4 MiB.
    for (query, expected_pauses) in [
        (LogQuery { tail: Some(1), ..all.clone() }, 0),
        (LogQuery { since: Some(at(9000)), ..all.clone() }, 0),
        (LogQuery { tail: Some(5), since: Some(at(9000)), ..all.clone() }, 0),
        (LogQuery { filter: Some(Arc::new(Contains("rare"))), ..all }, 1),
    ] {
        let mut reader = LogReader::open(&path, query.clone()).unwrap();
        let steps = std::iter::repeat_with(|| reader.step().unwrap());
        let steps = Vec::from_iter(steps.take_while(|step| *step != LogStep::End));
        let pauses = steps.iter().filter(|step| **step == LogStep::Skipped).count();
        assert_eq!((steps.len() - pauses, pauses), (1, expected_pauses), "{query:?}");
    }
}
