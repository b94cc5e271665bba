//! Tests with the logs of real servers, which `corpus/postgres/record.sh` has recorded. Each has a
//! switch, a prepared transaction, and a record that a crash has cut off.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use shoal_fuzz::{Target, fuzz};
use tempfile::TempDir;

use super::*;

pub(crate) const VERSIONS: std::ops::RangeInclusive<u32> = 13..=18;

/// The position of a record, and its time if it is a commit.
pub(crate) type Entry = (u64, Option<SystemTime>);

/// An unpacked recording.
pub(crate) struct Recording(TempDir);

impl Recording {
    pub(crate) fn of(version: u32) -> Self {
        let path = format!("{}/corpus/postgres/{version}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let dir = tempfile::tempdir().unwrap();
        let archive = flate2::read::GzDecoder::new(File::open(path).unwrap());
        tar::Archive::new(archive).unpack(dir.path()).unwrap();
        Self(dir)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns what pg_waldump has printed, from the checkpoint of the base on.
    pub(crate) fn dumped(&self) -> Vec<Entry> {
        let entry = |line: &str| {
            let position = line.split_once("lsn: 0/").unwrap().1.split_once(',').unwrap().0;
            let time = line.contains("desc: COMMIT").then(|| {
                let words: Vec<&str> = line.rsplit(' ').take(3).collect();
                format!("{}T{}Z", words[2], words[1]).parse::<jiff::Timestamp>().unwrap().into()
            });
            (u64::from_str_radix(position, 16).unwrap(), time)
        };
        fs::read_to_string(self.path("records")).unwrap().lines().map(entry).collect()
    }

    /// Reads the log in `name` from the checkpoint of the base on.
    pub(crate) fn read(&self, name: &str) -> Vec<Entry> {
        let control = DataDir::find(&self.path("base")).unwrap().control().unwrap();
        let mut reader = Reader::open(&DataDir::find(&self.path(name)).unwrap(), control).unwrap();
        let mut cursor = control.checkpoint_cursor();
        let records = std::iter::from_fn(|| reader.next(&mut cursor).unwrap());
        let entry = |record: record::Record| match record.kind {
            RecordKind::Commit(time) => (record.start, Some(time)),
            _ => (record.start, None),
        };
        records.map(entry).collect()
    }

    /// Returns the segments in `name`, oldest first.
    pub(crate) fn segments(&self, name: &str) -> Vec<PathBuf> {
        files(&self.path(name).join("pg_wal"))
    }
}

pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

pub(crate) fn flip_byte(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

#[test]
fn reader_finds_the_records_and_commit_times_that_pg_waldump_prints() {
    for version in VERSIONS {
        let recording = Recording::of(version);
        let dumped = recording.dumped();
        assert_eq!(dumped.iter().filter(|(_, time)| time.is_some()).count(), 4);
        assert_eq!(recording.read("final"), dumped, "version {version}");
    }
}

#[test]
fn reused_segment_is_not_taken_for_new_log() {
    let recording = Recording::of(18);
    let segments = recording.segments("final");
    fs::copy(&segments[0], &segments[1]).unwrap();

    let next_segment = recording.dumped()[0].0.next_multiple_of(1 << 20);
    let mut expected = recording.dumped();
    expected.retain(|(position, _)| *position < next_segment);
    assert_eq!(recording.read("final"), expected);
}

/// Sets a field of the control file of version 18, and repairs its CRC.
fn patch_control(dir: &Path, offset: usize, value: u32) {
    let path = dir.join("global/pg_control");
    let mut bytes = fs::read(&path).unwrap();
    bytes[offset..][..4].copy_from_slice(&value.to_ne_bytes());
    repair_control(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn repair_control(bytes: &mut [u8]) {
    if let Some((fields, checksum)) = bytes.split_at_mut_checked(292)
        && let Some(checksum) = checksum.first_chunk_mut()
    {
        *checksum = crc32c::crc32c(fields).to_ne_bytes();
    }
}

#[test]
fn unsupported_databases_are_refused_by_name() {
    type Edit = fn(&Path);
    let cases: [(&str, Edit); 10] = [
        ("PostgreSQL 12 is not", |dir| fs::write(dir.join("PG_VERSION"), "12\n").unwrap()),
        ("PostgreSQL 19 is not", |dir| fs::write(dir.join("PG_VERSION"), "19\n").unwrap()),
        ("unknown layout", |dir| fs::write(dir.join("PG_VERSION"), "16\n").unwrap()),
        ("unknown layout", |dir| patch_control(dir, 228, 3 << 20)),
        ("wrong checksum", |dir| flip_byte(&dir.join("global/pg_control"), 33)),
        ("wal_level is minimal", |dir| patch_control(dir, 172, 0)),
        ("standby", |dir| fs::write(dir.join("standby.signal"), "").unwrap()),
        ("tablespace", |dir| symlink("/elsewhere", dir.join("pg_tblspc/16384")).unwrap()),
        ("pg_wal is a symlink", |dir| {
            fs::rename(dir.join("pg_wal"), dir.join("wal")).unwrap();
            symlink("wal", dir.join("pg_wal")).unwrap();
        }),
        ("is the log encrypted", |dir| flip_byte(&files(&dir.join("pg_wal"))[0], 250)),
    ];
    for (expected, edit) in cases {
        let recording = Recording::of(18);
        edit(&recording.path("base"));
        let error = Graft::open(&recording.path("base")).err().unwrap().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn data_directory_is_found_below_the_root_unless_there_are_two() {
    let recording = Recording::of(18);
    let root = recording.path("");
    let error = DataDir::find(&root).err().unwrap().to_string();
    assert!(error.contains("several data directories"), "{error}");

    fs::remove_dir_all(recording.path("final")).unwrap();
    fs::create_dir(recording.path("18")).unwrap();
    fs::rename(recording.path("base"), recording.path("18/docker")).unwrap();
    symlink("18/docker", recording.path("data")).unwrap();
    for number in 0..300 {
        fs::write(recording.path(&format!("dump-{number}")), "").unwrap();
    }
    assert_eq!(DataDir::find(&root).unwrap().path, Path::new("./18/docker"));
}

/// The length of the control file at the start of a fuzzed input. The rest is the first segment.
const FUZZED_CONTROL_BYTES: usize = 304;

/// Repairs the CRCs of the control file and of the records on the first page.
fn repair_checksums(input: &mut [u8]) {
    let Some((control, log)) = input.split_at_mut_checked(FUZZED_CONTROL_BYTES) else { return };
    repair_control(control);

    let mut offset = (u64_at(control, 32) % segment::PAGE_BYTES) as usize;
    loop {
        let length = u32_at(log, offset) as usize;
        let Some(record) = log.get_mut(offset..offset + length).filter(|_| length >= 24) else {
            return;
        };
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&record[24..]), &record[..20]);
        record[20..24].copy_from_slice(&checksum.to_ne_bytes());
        offset = (offset + length).next_multiple_of(8);
    }
}

#[test]
fn fuzz_postgres_files() {
    let target = Target {
        test: shoal_fuzz::test!(),
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus/postgres/fuzz"),
        memory: 16 << 20,
        words: &[b"\xff\xff\xff\xff", b"\x18\xd1\x08\x00", b"\x18\0\0\0", b"\xfd", b"\xfe"],
        block: 8,
        generate: |random| {
            let recording = Recording::of(18);
            let mut input = fs::read(recording.path("base/global/pg_control")).unwrap();
            input.truncate(FUZZED_CONTROL_BYTES);
            let log = fs::read(&recording.segments("final")[0]).unwrap();
            input.extend(&log[..*random.pick(&[512, 24_000])]);
            input
        },
        fixup: repair_checksums,
    };

    let recording = Recording::of(18);
    let segment = recording.segments("base").remove(0);
    fuzz(&target, |input| {
        let (control, log) = input.split_at(input.len().min(FUZZED_CONTROL_BYTES));
        fs::write(recording.path("base/global/pg_control"), control).unwrap();
        fs::write(&segment, log).unwrap();
        File::options().write(true).open(&segment).unwrap().set_len(1 << 20).unwrap();

        let cut = Graft::open(&recording.path("base")).and_then(|graft| graft.cut(0, None));
        let text = format!("{cut:?}");
        text.replace(|letter: char| letter.is_ascii_digit(), "")
    });
}
