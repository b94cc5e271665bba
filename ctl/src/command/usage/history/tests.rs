//! Charts and JSON of a stack with a leak in revision 2 and a slow view in revision 3.

use shoal_docker::Value;
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    Alert, AlertSubject, GetUsageHistoryResponse, GitCommit, Meta, RequestCounts, ResourceUsage,
    StackMarker, UsagePoint,
};

use super::*;

const HOUR: i64 = 3600;
const MIB: u64 = 1 << 20;

fn at(seconds: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds, nanos: 0 })
}

/// Returns an hour with 100 requests, of which `slow` took between 1 and 2.5 seconds.
fn hour(index: i64, peak_mib: u64, oom_kills: u32, slow: u64) -> UsagePoint {
    UsagePoint {
        time: at(index * HOUR),
        usage: Some(ResourceUsage { cpu_cores: 0.5, ..ResourceUsage::default() }),
        requests: Some(RequestCounts {
            total: 100,
            client_errors: 0,
            server_errors: oom_kills.into(),
            latency_buckets: vec![100 - slow, 0, slow],
        }),
        peak_memory_bytes: peak_mib * MIB,
        memory_limit_bytes: 256 * MIB,
        oom_kills,
    }
}

fn report(points: Vec<UsagePoint>) -> StackReport {
    let history = GetUsageHistoryResponse {
        step: Some(proto_duration(Duration::from_secs(3600))),
        end: points.last().and_then(|last| at(last.start() + HOUR)),
        latency_bounds_seconds: vec![0.005, 1.0, 2.5],
        points,
        ..GetUsageHistoryResponse::default()
    };
    let web = ServiceHistory { name: "shop_web".to_owned(), history };
    let job = ServiceHistory { name: "shop_worker".to_owned(), history: Default::default() };
    let mut report = StackReport::new(vec![job, web], 0);

    let deploy = |revision: u64, time, subject: &str| StackMarker {
        time: at(time),
        revision,
        origin: "deployed".to_owned(),
        commit: Some(GitCommit {
            id: revision.to_string().repeat(40),
            subject: subject.to_owned(),
            author: "Ann".to_owned(),
        }),
        ..StackMarker::default()
    };
    let scaled =
        StackMarker { time: at(7 * HOUR), revision: 3, manual: true, ..Default::default() };
    report.set_changes(vec![
        scaled,
        deploy(3, 5 * HOUR + 60, "Add a report"),
        deploy(2, 2 * HOUR, "Cache pages"),
        deploy(1, -HOUR, "Open the shop"),
        deploy(0, -2 * HOUR, "Too old"),
    ]);

    let alert = |raised, resolved| Alert {
        meta: Some(Meta { created_at: at(raised), ..Meta::default() }),
        resolved_at: at(resolved),
        subject: Some(AlertSubject {
            kind: "service".to_owned(),
            name: "shop_web".to_owned(),
            ..AlertSubject::default()
        }),
        ..Alert::default()
    };
    let of_earlier_stack = alert(-9 * HOUR, 60);
    report.set_alerts(vec![alert(3 * HOUR, 4 * HOUR), of_earlier_stack], -2 * HOUR);
    report
}

fn incident() -> StackReport {
    report(vec![
        hour(0, 32, 0, 0),
        hour(2, 128, 0, 0),
        hour(3, 256, 4, 0),
        hour(4, 256, 1, 0),
        hour(5, 32, 0, 3),
        hour(6, 32, 0, 9),
        hour(7, 32, 0, 0),
    ])
}

#[test]
fn chart_leads_from_a_spike_to_its_commit() {
    let expected = r#"shop_web (1h per column)
Requests   █ ██████ 700 in total
5xx        · ·█▂··· 5 in total
p99        ▂ ▂▂▂▆▆▂ max 1-2.5s
CPU        █ ██████ max 50.0%
Memory     ▁ ▄██▁▁▁ 256MiB of 256MiB
OOM kills     xx    5 in total
Alerts        !!
Deploys      ^2 ^3*
           |Jan 1 00:00
Latency of all requests: median <5ms, p99 1-2.5s
Most 5xx: Jan 1 03:00, revision 2, commit 2222222 "Cache pages" by Ann
Highest p99: Jan 1 05:00, revisions 2 to 3
Most memory: Jan 1 03:00, revision 2, commit 2222222 "Cache pages" by Ann
First OOM kill: Jan 1 03:00, revision 2, commit 2222222 "Cache pages" by Ann

shop_worker: no measurements in this period"#;
    assert_eq!(chart::draw(&incident(), 80, &TimeZone::UTC).join("\n"), expected);
}

#[test]
fn spike_of_one_hour_stays_visible_in_30_days() {
    let points = (0..720).map(|index| hour(index, if index == 400 { 256 } else { 8 }, 0, 0));
    let report = report(points.collect());
    for width in [60, 80, 200] {
        let lines = chart::draw(&report, width, &TimeZone::UTC);
        let memory = lines.iter().find(|line| line.starts_with("Memory")).unwrap();
        assert_eq!(memory.matches('█').count(), 1, "{memory}");
        assert!(memory.chars().count() <= width, "{memory}");
    }
}

#[test]
fn json_has_totals_points_deploys_and_alerts() {
    let row = Value::from(rows::services(&incident()).remove(0));
    let web: serde_json::Value = serde_json::from_str(&row.to_json_text()).unwrap();
    for (pointer, expected) in [
        ("/Requests", serde_json::json!(700)),
        ("/OOMKills", 5.into()),
        ("/MemoryLimitBytes", (256 * MIB).into()),
        ("/Points/4/Time", "1970-01-01T05:00:00Z".into()),
        ("/Points/4/LatencyP99", "1-2.5s".into()),
        ("/Deploys/0/Revision", 1.into()),
        ("/Deploys/2/CommitID", "3".repeat(40).into()),
        ("/Deploys/2/Author", "Ann".into()),
        ("/Alerts/0/StartedAt", "1970-01-01T03:00:00Z".into()),
    ] {
        assert_eq!(web.pointer(pointer), Some(&expected), "{pointer}");
    }
}

#[test]
fn since_must_lie_within_the_history() {
    for (text, expected) in [
        ("1h", Some(3600)),
        ("30d", Some(30 * 86_400)),
        ("31d", None),
        ("-1h", None),
        ("2001-01-01", None),
        ("soon", None),
    ] {
        assert_eq!(parse_range(text).ok().map(|range| range.as_secs()), expected, "{text}");
    }
}
