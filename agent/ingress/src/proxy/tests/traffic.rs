//! Which answers count for which spec version.

use shoal_proto::v1::{ServiceTraffic, VersionTraffic};

use super::*;

const OLD: u64 = 1;
const NEW: u64 = 2;
const NO_TRIAL: u64 = 0;
const TRIAL: u64 = 9;

impl Fixture {
    fn set_versions(&self, tasks: &[(&str, u64)]) {
        let tasks = tasks.iter().map(|(address, version)| backend(address, *version));
        let change = Change::Endpoints { service: "web".to_owned(), tasks: tasks.collect() };
        self.proxy.apply(change).unwrap();
    }

    fn traffic(&self, trial: u64) -> Option<ServiceTraffic> {
        let watch = TrafficWatch { trials: [("web".to_owned(), trial)].into() };
        self.proxy.traffic(&watch).services.remove("web")
    }

    fn version(&self, spec_version: u64, trial: u64) -> VersionTraffic {
        let mut versions = self.traffic(trial).unwrap().versions.into_iter();
        versions.find(|version| version.spec_version == spec_version).unwrap_or_default()
    }

    /// Returns the number of a version's answers, and of the failures among them.
    fn totals(&self, spec_version: u64) -> (u64, u64) {
        let total = self.version(spec_version, NO_TRIAL).total.unwrap_or_default();
        (total.answered, total.failed)
    }
}

#[tokio::test]
async fn only_what_a_task_did_with_a_request_counts() {
    let short = Some(Duration::from_millis(50));
    let health_path = Some("/up".to_owned());
    let proxy = Fixture::start([
        Route { health_path: health_path.clone(), ..route("/") },
        Route { health_path, strip_prefix: true, ..route("/api") },
        Route { response_timeout: short, ..route("/hang") },
        Route { idle_timeout: short, ..route("/slow") },
        Route { max_body: Some(1), ..route("/small") },
    ])
    .await;
    let (served, failed, ignored) = ((1, 0), (1, 1), (0, 0));
    let cases = [
        ("GET /", "\n", " 200 ", served),
        ("GET /status?404", "\n", " 404 ", served),
        ("GET /status?501", "\n", " 501 ", served),
        ("GET /status?500", "\n", " 500 ", failed),
        ("POST /status?503", "\n", " 503 ", failed),
        ("GET /hang", "\n", " 504 ", failed),
        ("POST /crash", "\n", " 502 ", failed),
        // Three attempts.
        ("GET /crash", "\n", " 502 ", failed),
        ("GET /up?full", "\n", " 200 ", ignored),
        ("GET /api/up", "\n", " 200 ", ignored),
        ("POST /slow", "Content-Length: 5\n\nab", " 408 ", ignored),
        ("POST /small", "Transfer-Encoding: chunked\n\n2\nab\n0\n\n", " 413 ", ignored),
    ];
    for (version, (line, rest, status, expected)) in (1..).zip(cases) {
        proxy.set_versions(&[(FIRST, version)]);
        has(&proxy.request(line, rest).await, status);
        assert_eq!(proxy.totals(version), expected, "{line}");
    }
}

#[tokio::test]
async fn tunnel_counts_once_when_it_opens() {
    let proxy = Fixture::start([route("/")]).await;
    let upgrade = "GET /socket HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: websocket\n\n";
    let mut socket = proxy.open(upgrade).await;
    read_until(&mut socket, "\r\n\r\n").await;
    assert_eq!(proxy.totals(OLD), (1, 0));
}

#[tokio::test]
async fn retry_hides_no_broken_answer_and_a_refused_connection_is_none() {
    for (address, expected) in [(SECOND, (1, 1)), (DEAD, (0, 0))] {
        let proxy = Fixture::start([route("/")]).await;
        // The first request goes to the first task.
        proxy.set_versions(&[(address, NEW), (FIRST, OLD)]);
        has(&proxy.get("/second-crashes").await, "task=127.0.0.1");
        assert_eq!((proxy.totals(NEW), proxy.totals(OLD)), (expected, (1, 0)), "{address}");
    }
}

#[tokio::test]
async fn repeat_has_the_same_url_and_headers_but_any_client() {
    let proxy = Fixture::start([route("/")]).await;
    proxy.trust("127.0.0.1/32");
    has(&proxy.request("GET /second-fails", "Cookie: a\n\n").await, " 200 ");
    proxy.set_versions(&[(SECOND, NEW)]);
    assert_eq!(proxy.traffic(TRIAL).unwrap().trial, TRIAL);

    for (line, rest, repeats) in [
        ("GET /second-fails", "Cookie: b\n\n", 0),
        ("GET /second-fails?x", "Cookie: a\n\n", 0),
        ("DELETE /second-fails", "Cookie: a\n\n", 0),
        ("GET /second-fails", "Cookie: a\n\n", 1),
        ("GET /second-fails", "Cookie: a\nX-Forwarded-For: 192.0.2.1\n\n", 2),
        ("GET /second-fails", "Cookie: a\nX-Request-Id: from-the-proxy\n\n", 3),
    ] {
        has(&proxy.request(line, rest).await, " 500 ");
        assert_eq!(proxy.version(NEW, TRIAL).repeats_failed, repeats, "{line} {rest}");
    }
}

#[tokio::test]
async fn client_cannot_choose_the_version_that_it_votes_on() {
    let sticky_cookie = Some("task".to_owned());
    let proxy = Fixture::start([Route { sticky_cookie, ..route("/") }]).await;
    proxy.trust("127.0.0.1/32");
    proxy.set_versions(&[(FIRST, OLD), (SECOND, NEW)]);
    proxy.traffic(TRIAL).unwrap();
    let votes = |version| {
        let report = proxy.version(version, TRIAL);
        (report.served_votes.len(), report.failed_votes.len())
    };

    proxy.request("GET /second-fails", "Cookie: task=any\n\n").await;
    assert_eq!([votes(OLD), votes(NEW)], [(0, 0); 2]);

    // With two requests per client, round robin would send every first request to the same task.
    for client in 0..40 {
        for _ in 0..2 {
            let rest = format!("X-Forwarded-For: 192.0.2.{client}\n\n");
            proxy.request("GET /second-fails", &rest).await;
        }
    }
    let [(served, 0), (0, failed)] = [votes(OLD), votes(NEW)] else {
        panic!("{:?}", proxy.traffic(TRIAL));
    };
    assert!(served > 0 && failed > 0, "{served} and {failed}");
    // A few clients may share a slot.
    assert!((36..=40).contains(&(served + failed)), "{served} and {failed}");
}

#[tokio::test]
async fn counts_outlive_tasks_but_not_the_service() {
    let proxy = Fixture::start([route("/")]).await;
    proxy.get("/").await;
    proxy.set_tasks(&[]);
    assert_eq!(proxy.totals(OLD), (1, 0));

    proxy.proxy.apply(Change::ResetTraffic("web".to_owned())).unwrap();
    assert_eq!(proxy.totals(OLD), (0, 0));
    proxy.proxy.apply(Change::RemoveService("web".to_owned())).unwrap();
    assert_eq!(proxy.traffic(NO_TRIAL), None);
}
