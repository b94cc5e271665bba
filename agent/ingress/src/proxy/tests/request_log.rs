//! Request IDs, and which requests the request log keeps.

use shoal_proto::api::request_log::{LoggedRequest, RequestClass, RequestLine};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

impl Fixture {
    /// Waits for the next logged request, as a new agent would.
    async fn next_logged(&self) -> (RequestClass, LoggedRequest) {
        // With buffers of one byte, the record after it stays queued.
        let (agent, socket) = tokio::io::duplex(1);
        let mut agent = BufReader::with_capacity(1, agent);
        let mut line = String::new();
        tokio::select! {
            biased;
            result = self.proxy.request_log().deliver(socket) => panic!("{result:?}"),
            result = agent.read_line(&mut line) => result.unwrap(),
        };
        let record: RequestRecord = serde_json::from_str(&line).unwrap();
        let RequestLine::Request(request) = record.line else { panic!("{line}") };
        (record.class, request)
    }
}

/// Returns the ID that the task has echoed.
fn received_id(response: &str) -> &str {
    let (_, rest) = response.split_once("\"x-request-id\": \"").unwrap();
    assert!(!rest.contains("x-request-id") && !response.contains("x_request_id"), "{response}");
    rest.split('"').next().unwrap()
}

#[tokio::test]
async fn only_a_trusted_proxy_chooses_the_id_and_only_a_plain_one() {
    let proxy = Fixture::start([route("/")]).await;
    let long = format!("X-Request-Id: {}\n", "a".repeat(129));
    let mut generated = std::collections::BTreeSet::new();
    for (range, headers, kept) in [
        ("192.0.2.0/24", "", None),
        ("192.0.2.0/24", "X-Request-Id: mine\n", None),
        ("192.0.2.0/24", "X_Request_Id: mine\n", None),
        ("192.0.2.0/24", "Connection: x-request-id\n", None),
        ("127.0.0.1/32", "X-Request-Id: 7f-A_1.b\n", Some("7f-A_1.b")),
        ("127.0.0.1/32", "", None),
        ("127.0.0.1/32", "X-Request-Id:\n", None),
        ("127.0.0.1/32", "X-Request-Id: a task=b\n", None),
        ("127.0.0.1/32", "X-Request-Id: a\nX-Request-Id: b\n", None),
        ("127.0.0.1/32", &long, None),
    ] {
        proxy.trust(range);
        let response = proxy.request("GET /", &format!("{headers}\n")).await;
        let id = received_id(&response);
        match kept {
            Some(kept) => assert_eq!(id, kept),
            None => {
                assert!(id.len() == 32 && u128::from_str_radix(id, 16).is_ok(), "{headers}: {id}");
                assert!(generated.insert(id.to_owned()), "{id} is repeated");
            }
        }
    }
}

#[tokio::test]
async fn errors_name_the_task_and_omit_the_query() {
    let proxy = Fixture::start([
        route("/"),
        Route { service: "none".to_owned(), ..route("/down") },
        Route { access_log: true, ..route("/all") },
    ])
    .await;
    for (target, class, status, task, has_cause) in [
        ("/status?500", RequestClass::Failed, 500, Some(FIRST), false),
        ("/crash?token=secret", RequestClass::Failed, 502, Some(FIRST), true),
        ("/down", RequestClass::Failed, 503, None, true),
        ("/all", RequestClass::Other, 200, Some(FIRST), false),
    ] {
        // These are not kept.
        has(&proxy.get("/").await, " 200 ");
        has(&proxy.get("/status?404").await, " 404 ");

        let response = proxy.get(target).await;
        let (logged_class, request) = proxy.next_logged().await;
        assert_eq!((logged_class, request.status), (class, status), "{request}");
        assert_eq!(Some(&*request.path), target.split('?').next());
        assert_eq!((request.task_id.as_deref(), request.error.is_some()), (task, has_cause));
        let revisions = request.service_revision.zip(request.stack_revision);
        assert_eq!(revisions, task.map(|_| (1, 11)));
        has(&response, &request.request_id);
    }
}

#[tokio::test]
async fn late_and_abandoned_requests_are_slow_but_streams_and_tunnels_are_not() {
    let proxy = Fixture::start([route("/")]).await;
    let upgrade = "GET /socket HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: websocket\n\n";
    let mut socket = proxy.open(upgrade).await;
    read_until(&mut socket, "\r\n\r\n").await;
    let hanging = proxy.open("GET /hang HTTP/1.1\nHost: a.test\n\n").await;
    while proxy.seen.load(Ordering::SeqCst) < 2 {
        tokio::task::yield_now().await;
    }

    tokio::join!(proxy.get("/late?text/event-stream"), proxy.get("/late?text/html"));
    drop((socket, hanging));
    for expected in [("/late", 200), ("/hang", 499)] {
        let (class, request) = proxy.next_logged().await;
        assert_eq!((class, (&*request.path, request.status)), (RequestClass::Slow, expected));
        assert_eq!(request.task_id.as_deref(), Some(FIRST));
    }
}
