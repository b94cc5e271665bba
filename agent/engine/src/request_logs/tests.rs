//! Tests of storing, reading and deleting request logs.

use std::fs::File;

use shoal_proto::api::request_log::LoggedRequest;
use shoal_proto::v1::{LogOptions, RequestFilter};

use super::*;
use crate::log_reads::{AsyncLogReader, log_query};

const WEB: ServiceId = ServiceId::from_bits(1);
const BLOG: ServiceId = ServiceId::from_bits(2);

fn record(service: ServiceId, status: u16, path: &str) -> RequestRecord {
    let (method, path) = ("GET".to_owned(), path.to_owned());
    RequestRecord {
        service_id: service.to_string(),
        class: RequestClass::of(status, Duration::ZERO, || false),
        time: SystemTime::now(),
        line: RequestLine::Request(LoggedRequest { method, path, status, ..Default::default() }),
    }
}

/// Returns the paths of the selected requests, and the counts of dropped requests.
async fn read(logs: &RequestLogs, service: ServiceId, statuses: &str, grep: &str) -> Vec<String> {
    let options = LogOptions { grep: grep.to_owned(), ..LogOptions::default() };
    read_with(logs, service, statuses, &options).await
}

async fn read_with(
    logs: &RequestLogs,
    service: ServiceId,
    statuses: &str,
    options: &LogOptions,
) -> Vec<String> {
    let statuses = statuses.split_whitespace().map(str::to_owned).collect();
    let selector = RequestSelector::new(&RequestFilter { statuses, slower_than: None }).unwrap();
    let query = log_query(options).unwrap();
    let mut lines = Vec::new();
    for (path, query) in logs.select(service, &selector, &query) {
        let mut reader = AsyncLogReader::open(path, query).await.unwrap();
        while let Some(entry) = reader.next_ready().await.unwrap() {
            lines.push(match RequestLine::parse(&entry.line) {
                RequestLine::Request(request) => request.path,
                RequestLine::Dropped { dropped } => format!("{dropped} dropped"),
                RequestLine::Notice { notice } => notice,
            });
        }
    }
    lines
}

#[tokio::test]
async fn filters_select_requests_and_hide_no_count_that_concerns_them() {
    let dir = tempfile::tempdir().unwrap();
    let logs = RequestLogs::open(dir.path().to_owned());
    for (status, path) in [(500, "/a"), (502, "/b"), (404, "/c")] {
        logs.append(record(WEB, status, path));
    }
    logs.append(RequestRecord {
        line: RequestLine::Dropped { dropped: 7 },
        ..record(WEB, 500, "")
    });
    logs.append(record(BLOG, 500, "/blog"));

    // As after a restart of the agent.
    let logs = RequestLogs::open(dir.path().to_owned());
    for (statuses, grep, expected) in [
        ("", "", &["/a", "/b", "7 dropped", "/c"][..]),
        ("502", "", &["/b", "7 dropped"]),
        ("4xx", "", &["/c"]),
        ("", "^500 GET /a", &["/a", "7 dropped"]),
    ] {
        assert_eq!(read(&logs, WEB, statuses, grep).await, expected, "{statuses} {grep}");
    }

    // A tail counts only requests.
    let last = LogOptions { tail: Some(1), ..LogOptions::default() };
    assert_eq!(read_with(&logs, WEB, "5xx", &last).await, ["/b", "7 dropped"]);
}

#[tokio::test]
async fn requests_that_cannot_be_stored_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("requests");
    let logs = RequestLogs::open(root.clone());
    logs.append(RequestRecord { service_id: "../escape".to_owned(), ..record(WEB, 500, "/") });
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

    // As on a full disk, no directory can be created.
    fs::write(&root, "").unwrap();
    logs.append(record(WEB, 500, "/a"));
    logs.append(record(WEB, 500, "/b"));
    fs::remove_file(&root).unwrap();
    logs.append(record(WEB, 500, "/c"));
    assert_eq!(read(&logs, WEB, "", "").await, ["2 dropped", "/c"]);
}

#[test]
fn log_keeps_its_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let logs = RequestLogs::open(dir.path().to_owned());
    let path = "x".repeat(100 << 10);
    for _ in 0..90 {
        logs.append(record(WEB, 500, &path));
    }
    let files = fs::read_dir(dir.path().join(WEB.to_string())).unwrap();
    let sizes = Vec::from_iter(files.map(|file| file.unwrap().metadata().unwrap().len()));
    assert!(sizes.len() == 3 && sizes.iter().all(|size| *size <= MAX_FILE_BYTES), "{sizes:?}");
}

#[tokio::test]
async fn removed_old_and_excess_logs_are_deleted() {
    let day = Duration::from_secs(24 * 3600);
    for (age, max_bytes, is_discarded, is_kept) in [
        (day, MAX_TOTAL_BYTES, false, true),
        (day, MAX_TOTAL_BYTES, true, false),
        (eviction::MAX_AGE + day, MAX_TOTAL_BYTES, false, false),
        (day, 3000, false, false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let logs = RequestLogs::open(dir.path().to_owned());
        for service in [WEB, BLOG] {
            logs.append(record(service, 500, &"x".repeat(2000)));
        }
        let file = File::open(dir.path().join(WEB.to_string()).join("failed")).unwrap();
        file.set_modified(SystemTime::now() - age).unwrap();
        if is_discarded {
            logs.discard(&[WEB.to_string()]);
        }

        logs.evict(SystemTime::now(), max_bytes);
        assert_eq!(logs.services().borrow().contains(&WEB.to_string()), is_kept);
        assert_eq!(read(&logs, BLOG, "", "").await.len(), 1);
        logs.append(record(WEB, 500, "/later"));
        assert_eq!(read(&logs, WEB, "", "").await.len(), 1 + usize::from(is_kept));
    }
}
