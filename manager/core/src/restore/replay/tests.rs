//! Tests of the choice of a base and of the parts to replay. Times are seconds, and equal positions.

use std::time::Duration;

use shoal_proto::v1::{SnapshotDoubt, WalBase, WalCursor};

use super::*;

fn at(seconds: u64) -> Timestamp {
    timestamp(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
}

fn snapshot(id: &str, seconds: u64, chain: &str) -> VolumeSnapshot {
    VolumeSnapshot {
        id: id.to_owned(),
        created_at: Some(at(seconds)),
        wal_base: (!chain.is_empty())
            .then(|| WalBase { chain: chain.to_owned(), position: seconds }),
        ..VolumeSnapshot::default()
    }
}

fn part(chain: &str, start: u64, end: u64) -> Part {
    Part {
        id: format!("{start}-{end}"),
        chain: chain.to_owned(),
        start,
        end,
        until: time_of(Some(at(end))),
        ..Part::default()
    }
}

/// Two chains with a gap from 40 to 50. The database has been idle from 70 to 80.
fn archive() -> Archive {
    let cursor = Some(WalCursor { end: 70, ..WalCursor::default() });
    let interval = |start, end| RestoreInterval { start: Some(at(start)), end: Some(at(end)) };
    Archive {
        name: "data".to_owned(),
        snapshots: vec![
            snapshot("plain", 2, ""),
            snapshot("first", 10, "a"),
            snapshot("second", 25, "a"),
            snapshot("third", 50, "b"),
        ],
        parts: vec![
            part("a", 5, 20),
            part("a", 20, 30),
            part("a", 30, 40),
            part("b", 45, 60),
            part("b", 60, 70),
        ],
        chains: vec![WalChain {
            id: "b".to_owned(),
            cursor,
            saved_until: Some(at(80)),
            ..WalChain::default()
        }],
        recorded: vec![interval(10, 40), interval(50, 80)],
        service: String::new(),
        is_enabled: true,
        problem: String::new(),
    }
}

fn describe(chosen: Result<Option<Replay>, ReplayError>) -> String {
    match chosen {
        Ok(Some(Replay { base, plan, .. })) => {
            let ids = Vec::from_iter(plan.parts.iter().map(|part| part.id.as_str()));
            format!("{} [{}] to {}", base.id, ids.join(" "), plan.time.unwrap().seconds)
        }
        Ok(None) => "no log".to_owned(),
        Err(error) => error.to_string().replace("1970-01-01T00:", ""),
    }
}

type Edit = fn(&mut Archive);

#[test]
fn time_is_exact_in_the_window_and_refused_in_a_gap_or_after_it() {
    // A restore has replaced the data at 33, but the old node has saved its log until 40.
    const RESTORED: &str = "volume.33000.copy";
    let cases: [(u64, Edit, &str); 19] = [
        (
            33,
            |archive| archive.snapshots[3].history = RESTORED.into(),
            "second [20-30 30-40] to 33",
        ),
        (35, |archive| archive.snapshots[3].history = RESTORED.into(), "are 00:33Z and 00:50Z"),
        (35, |archive| archive.chains[0].history = RESTORED.into(), "are 00:33Z and 00:50Z"),
        (95, |archive| archive.snapshots.push(snapshot("later", 90, "")), "after the end"),
        (95, |archive| archive.is_enabled = false, "after the end"),
        (
            95,
            |archive| {
                archive.is_enabled = false;
                archive.snapshots.push(snapshot("later", 90, ""))
            },
            "no log",
        ),
        (9, |_| {}, "no log"),
        (10, |_| {}, "first [5-20] to 10"),
        (24, |_| {}, "first [5-20 20-30] to 24"),
        (40, |_| {}, "second [20-30 30-40] to 40"),
        (45, |_| {}, "in a gap of its saved log; the nearest valid times are 00:40Z and 00:50Z"),
        (75, |_| {}, "third [45-60 60-70] to 75"),
        (81, |_| {}, "after the end of its saved log; the nearest valid time is 01:20Z"),
        // Only the cluster knows that the database was idle.
        (75, |archive| archive.chains.clear(), "the nearest valid time is 01:10Z"),
        (
            35,
            |archive| archive.snapshots[2].set_doubt(SnapshotDoubt::Unrecorded),
            "first [5-20 20-30 30-40]",
        ),
        (
            35,
            |archive| _ = archive.parts.remove(1),
            "missing from its repository; the nearest valid times are 00:20Z",
        ),
        (
            65,
            |archive| _ = archive.parts.pop(),
            "missing from its repository; the nearest valid time is 01:00Z",
        ),
        (
            15,
            |archive| archive.snapshots.truncate(1),
            "missing from its repository; select a backup",
        ),
        (
            15,
            |archive| {
                *archive = Archive { snapshots: archive.snapshots.clone(), ..Archive::default() }
            },
            "select a backup",
        ),
    ];
    for (seconds, edit, expected) in cases {
        let mut archive = archive();
        edit(&mut archive);
        let found = describe(archive.until(at(seconds), time_of(Some(at(100)))));
        assert!(found.contains(expected), "at {seconds}: {found}");
    }
}

#[test]
fn lost_database_gets_the_whole_log_unless_a_snapshot_is_newer() {
    let cases: [(Edit, &str); 7] = [
        (|_| {}, "third [45-60 60-70] to 80"),
        (
            |archive| archive.snapshots.push(snapshot("inconsistent", 65, "")),
            "third [45-60 60-70] to 80",
        ),
        (|archive| archive.snapshots.push(snapshot("newer", 90, "")), "no log"),
        (|archive| archive.snapshots.push(snapshot("newer", 90, "b")), "no log"),
        (|archive| _ = archive.parts.remove(3), "is missing from its repository"),
        (|archive| _ = archive.parts.pop(), "up to 01:00Z (--at)"),
        (
            |archive| {
                let history = "after a reset".to_owned();
                archive.snapshots.push(VolumeSnapshot { history, ..snapshot("other", 65, "") });
            },
            "no log",
        ),
    ];
    for (edit, expected) in cases {
        let mut archive = archive();
        edit(&mut archive);
        let found = describe(archive.to_end(archive.snapshots.last().unwrap()));
        assert!(found.contains(expected), "{expected}: {found}");
    }
}
