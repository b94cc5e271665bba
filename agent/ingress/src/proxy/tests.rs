//! Runs the proxy between raw TCP clients and real HTTP servers on loopback.

mod admission;
mod backends;
mod forward_auth;
mod load_balancer;
mod request_log;
mod traffic;
mod unusual_messages;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use shoal_proto::v1::{RevisionNumbers, ServingTask};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::*;

const FIRST: &str = "127.0.0.1";
const SECOND: &str = "127.0.0.2";
/// An address on which no task listens.
const DEAD: &str = "127.0.0.3";

/// Leaves room for 96 connections and requests.
const MAX_FILES: usize = 128;

/// Notified when the body of a request for /early ends.
static UPLOAD_ENDED: Notify = Notify::const_new();

struct Fixture {
    proxy: Proxy,
    address: SocketAddr,
    /// Number of requests that reached a task.
    seen: Arc<AtomicUsize>,
}

/// Answers with the task's address and the request, unless the path asks for something else.
async fn task(
    name: &str,
    mut request: Request<Incoming>,
) -> std::io::Result<Response<BoxBody<Bytes, hyper::Error>>> {
    let text = |text: String| Full::from(text).map_err(|never: Infallible| match never {}).boxed();
    let status = |code: &str| Response::builder().status(code).body(text(String::new())).unwrap();
    match request.uri().path() {
        "/crash" => return Err(std::io::ErrorKind::Other.into()),
        "/second-crashes" if name == SECOND => return Err(std::io::ErrorKind::Other.into()),
        "/second-fails" if name == SECOND => return Ok(status("500")),
        "/status" => return Ok(status(request.uri().query().unwrap())),
        "/hang" => std::future::pending().await,
        "/late" => {
            tokio::time::sleep(Duration::from_millis(1100)).await;
            let response =
                Response::builder().header("content-type", request.uri().query().unwrap());
            return Ok(response.body(text(String::new())).unwrap());
        }
        "/large" => return Ok(Response::new(text("x".repeat(100_000)))),
        "/early" => {
            tokio::spawn(async move {
                let _ = request.into_body().collect().await;
                UPLOAD_ENDED.notify_one();
            });
            return Ok(Response::new(text(String::new())));
        }
        "/stream" => return Ok(Response::new(request.into_body().boxed())),
        "/socket" => {
            tokio::spawn(async move {
                let stream = TokioIo::new(hyper::upgrade::on(&mut request).await.unwrap());
                let (mut reader, mut writer) = tokio::io::split(stream);
                tokio::io::copy(&mut reader, &mut writer).await
            });
            let response = Response::builder().status(101).header("upgrade", "websocket");
            return Ok(response.body(text(String::new())).unwrap());
        }
        _ => {}
    }
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(std::io::Error::other)?;
    let (trailers, body) = (body.trailers().cloned(), body.to_bytes());
    Ok(Response::new(text(format!(
        "task={name} {:?} {} {:?} {body:?} {trailers:?}",
        head.version, head.uri, head.headers
    ))))
}

impl Fixture {
    /// Starts two tasks and a proxy with `routes` for a.test and *.wild.test.
    async fn start(routes: impl IntoIterator<Item = Route>) -> Self {
        let (listeners, port) = loop {
            let first = TcpListener::bind((FIRST, 0)).await.unwrap();
            let port = first.local_addr().unwrap().port();
            if let Ok(second) = TcpListener::bind((SECOND, port)).await {
                break ([(FIRST, first), (SECOND, second)], port);
            }
        };
        let seen = Arc::new(AtomicUsize::new(0));
        for (name, listener) in listeners {
            let seen = seen.clone();
            let service = hyper::service::service_fn(move |request| {
                seen.fetch_add(1, Ordering::SeqCst);
                task(name, request)
            });
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let mut builder = auto::Builder::new(TokioExecutor::new());
                    builder.http1().max_headers(crate::http_limits::MAX_HEADERS);
                    tokio::spawn(
                        builder
                            .serve_connection_with_upgrades(TokioIo::new(stream), service.clone())
                            .into_owned(),
                    );
                }
            });
        }
        let proxy = Proxy::new(Box::new(drop), MAX_FILES).unwrap();
        let routes: Vec<_> = routes.into_iter().map(|route| Route { port, ..route }).collect();
        for host in ["a.test", "*.wild.test"] {
            proxy.apply(Change::Routes { host: host.to_owned(), routes: routes.clone() }).unwrap();
        }
        let listener = TcpListener::bind((FIRST, 0)).await.unwrap();
        let fixture = Self { proxy: proxy.clone(), address: listener.local_addr().unwrap(), seen };
        tokio::spawn(async move { proxy.serve(listener, Scheme::Http).await });
        fixture.set_tasks(&[FIRST]);
        fixture
    }

    fn set_tasks(&self, addresses: &[&str]) {
        let tasks = addresses.iter().map(|address| backend(address, 1)).collect();
        self.proxy.apply(Change::Endpoints { service: "web".to_owned(), tasks }).unwrap();
    }

    fn trust(&self, range: &str) {
        let trusted_proxies = vec![range.parse().unwrap()];
        self.proxy
            .apply(Change::Settings(Settings { trusted_proxies, ..Settings::default() }))
            .unwrap();
    }

    /// Opens a connection and sends `text`, with CRLF for each newline.
    async fn open(&self, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        // The proxy may reject the request before it has read all of it.
        let _ = stream.write_all(text.replace('\n', "\r\n").as_bytes()).await;
        stream
    }

    async fn send(&self, text: &str) -> String {
        let mut response = Vec::new();
        let _ = self.open(text).await.read_to_end(&mut response).await;
        String::from_utf8_lossy(&response).into_owned()
    }

    /// Sends a request to a.test. `rest` has further headers, the empty line and the body.
    async fn request(&self, line: &str, rest: &str) -> String {
        self.send(&format!("{line} HTTP/1.1\nHost: a.test\nConnection: close\n{rest}")).await
    }

    async fn get(&self, path: &str) -> String {
        self.request(&format!("GET {path}"), "\n").await
    }
}

/// Returns a task whose ID is its address, and whose revisions follow from its spec version.
fn backend(address: &str, spec_version: u64) -> Backend {
    let revision = Some(RevisionNumbers { service: spec_version, stack: 10 + spec_version });
    let task = ServingTask { id: address.to_owned(), slot: 1, revision };
    Backend { address: address.parse().unwrap(), spec_version, task }
}

fn route(path: &str) -> Route {
    Route { path: path.to_owned(), service: "web".to_owned(), ..Route::default() }
}

#[track_caller]
fn has(response: &str, expected: &str) {
    assert!(response.contains(expected), "{expected:?} is not in {response:?}");
}

async fn read_until(stream: &mut TcpStream, end: &str) {
    let mut read = Vec::new();
    while !read.ends_with(end.as_bytes()) {
        read.push(stream.read_u8().await.unwrap());
    }
}

#[tokio::test]
async fn routes_by_host_and_longest_prefix() {
    let redirect = Some(Redirect { url: "/".to_owned(), status: 302 });
    let response_headers = vec![("x-frame-options".to_owned(), "DENY".to_owned())];
    let proxy = Fixture::start([
        Route { response_headers, ..route("/") },
        Route { strip_prefix: true, ..route("/api") },
        Route { tls: true, ..route("/secure") },
        Route { redirect, ..route("/old") },
        Route { service: "none".to_owned(), ..route("/down") },
    ])
    .await;
    has(&proxy.get("/api/a%2Fb?x=1").await, "HTTP/1.1 /a%2Fb?x=1 ");
    has(&proxy.get("/api").await, "HTTP/1.1 / ");
    has(&proxy.get("/apiary").await, "HTTP/1.1 /apiary ");
    has(&proxy.get("/").await, "X-Frame-Options: DENY");
    has(&proxy.get("/secure?x").await, "Location: https://a.test/secure?x\r");
    has(&proxy.get("/old//evil.test").await, "Location: /evil.test\r");
    has(&proxy.get("/down").await, " 503 ");
    for (host, status) in [
        ("A.Test.:80", " 200 "),
        ("x.wild.test", " 200 "),
        ("x.y.wild.test", " 404 "),
        ("a.test:x", " 400 "),
        ("a.test@a.test", " 400 "),
    ] {
        has(&proxy.send(&format!("GET / HTTP/1.0\nHost: {host}\n\n")).await, status);
    }
    let stats = proxy.proxy.stats();
    let api = stats.iter().find(|route| route.host == "a.test" && route.path == "/api").unwrap();
    assert_eq!(api.responses, [0, 2, 0, 0, 0]);
}

#[tokio::test]
async fn path_tricks_do_not_bypass_a_protected_prefix() {
    let basic_auth = Some(format!("ann:{}\nbob:plain", bcrypt::hash("secret", 4).unwrap()));
    let proxy = Fixture::start([
        route("/"),
        Route { basic_auth, ..route("/admin") },
        route("/admin/public"),
    ])
    .await;
    for path in [
        "//admin",
        "/./admin",
        "/x/../admin",
        "/x/%2e%2e/admin",
        "/x/..;/admin",
        "/%61dmin",
        "/%2561dmin",
        "/ADMIN",
        "/admin;x",
        "/;%2Fx/admin",
        "//x/admin",
        "/\\x/admin",
        "/admin%2Fx",
        "/\\admin",
        "/admin%00",
        "/admin%20",
        "/admin.",
        "/admin/public/..%2Fx",
        "/%61dmin/PUBLIC",
    ] {
        has(&proxy.get(path).await, " 400 ");
    }
    has(&proxy.get("/admin/x").await, " 401 ");
    assert_eq!(proxy.seen.load(Ordering::SeqCst), 0);
    for (login, status) in [
        ("ann:secret", " 200 "),
        ("ann:secret", " 200 "),
        ("ann:x", " 401 "),
        ("eve:secret", " 401 "),
        ("bob:plain", " 401 "),
    ] {
        let login = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, login);
        has(
            &proxy.request("GET /admin", &format!("Authorization: Basic {login}\n\n")).await,
            status,
        );
    }
}

#[tokio::test]
async fn forwarding_headers_are_accepted_only_from_trusted_proxies() {
    let allow = vec!["192.0.2.0/24".parse().unwrap()];
    let proxy = Fixture::start([route("/"), Route { allow, tls: true, ..route("/lan") }]).await;
    let forged =
        "X-Forwarded-For: 192.0.2.1\nX_Forwarded_For: 192.0.2.1\nX-Forwarded-Proto: https\n\n";
    let response = proxy
        .request("GET /", &format!("Connection: x-real-ip, upgrade\nUpgrade: h2c\n{forged}"))
        .await;
    has(&response, r#""x-real-ip": "127.0.0.1""#);
    assert!(
        !["192.0.2.1", "https", "h2c"].iter().any(|text| response.contains(text)),
        "{response}"
    );
    has(&proxy.request("GET /lan", forged).await, " 403 ");

    proxy.trust("127.0.0.0/8");
    has(&proxy.request("GET /lan", forged).await, " 403 ");
    proxy.trust("127.0.0.1/32");
    has(&proxy.request("GET /lan", forged).await, r#""192.0.2.1, 127.0.0.1""#);
    has(&proxy.request("GET /lan", "X-Forwarded-For: 192.0.2.1, 198.51.100.1\n\n").await, " 403 ");
}

#[tokio::test]
async fn client_address_headers_and_trailers_are_removed() {
    let proxy = Fixture::start([route("/")]).await;
    let names = [
        "True-Client-IP",
        "X-Client-IP",
        "x_client_ip",
        "True.Client~IP",
        "CF-Connecting-IP",
        "X-Cluster-Client-IP",
        "Forwarded-For",
        "X-Forwarded",
        "X-Forwarded-For",
        "X-Real-IP",
    ];
    let forged = names.map(|name| format!("{name}: 192.0.2.1\n")).concat();
    let rest = |headers: &str| {
        let declared = names.join(", ");
        let body = format!("1\na\n0\n{forged}Sum: 7\n\n");
        format!("{headers}Transfer-Encoding: chunked\nTrailer: {declared}, Sum\n\n{body}")
    };
    let response = proxy.request("POST /", &rest(&forged)).await;
    assert!(response.contains(" 200 ") && !response.contains("192.0.2.1"), "{response}");
    proxy.trust("127.0.0.1/32");
    let response = proxy.request("POST /", &rest("True-Client-IP: 192.0.2.2\n")).await;
    has(&response, r#""true-client-ip": "192.0.2.2""#);
    has(&response, r#"Some({"sum": "7"})"#);
}

#[tokio::test]
async fn tunnels_of_a_forwarded_client_displace_only_each_other() {
    let proxy = Fixture::start([route("/")]).await;
    proxy.trust("127.0.0.1/32");
    let mut sockets = Vec::new();
    for host in [1].into_iter().chain([2; 100]) {
        let upgrade = "GET /socket HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: websocket";
        let mut socket =
            proxy.open(&format!("{upgrade}\nX-Forwarded-For: 192.0.2.{host}\n\n")).await;
        read_until(&mut socket, "\r\n\r\n").await;
        sockets.push(socket);
    }
    assert!(sockets[1].read_u8().await.is_err());
    sockets[0].write_all(b"ping").await.unwrap();
    read_until(&mut sockets[0], "ping").await;
}

#[tokio::test]
async fn slow_reader_behind_a_proxy_loses_its_streams_but_not_the_connection() {
    let proxy = Fixture::start([route("/")]).await;
    proxy.trust("127.0.0.1/32");
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(1024);
    let (mut sender, connection) =
        builder.handshake(TokioIo::new(proxy.open("").await)).await.unwrap();
    tokio::spawn(connection);
    let mut unread = Vec::new();
    for host in [1].into_iter().chain([2; 100]) {
        let request = Request::get("http://a.test/large")
            .header("x-forwarded-for", format!("192.0.2.{host}"));
        let response = sender.send_request(request.body(Full::<Bytes>::default()).unwrap());
        unread.push(response.await.unwrap().into_body());
    }
    assert!(unread.remove(1).collect().await.is_err());
    assert_eq!(unread.remove(0).collect().await.unwrap().to_bytes().len(), 100_000);
}

#[tokio::test]
async fn uploads_that_outlast_their_responses_are_evicted() {
    let proxy = Fixture::start([route("/")]).await;
    proxy.trust("127.0.0.1/32");
    let stream = TokioIo::new(proxy.open("").await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    for _ in 0..100 {
        let endless = Full::<Bytes>::from("start").with_trailers(std::future::pending());
        let request = Request::post("http://a.test/early").body(endless).unwrap();
        assert_eq!(sender.send_request(request).await.unwrap().status(), 200);
    }
    tokio::time::timeout(Duration::from_secs(60), UPLOAD_ENDED.notified()).await.unwrap();
}

#[tokio::test]
async fn ambiguous_and_oversized_requests_are_rejected() {
    let proxy = Fixture::start([Route { max_body: Some(4), ..route("/") }]).await;
    for rest in [
        "Content-Length: 1\nContent-Length: 2\n\nab",
        "Transfer-Encoding: gzip, chunked\n\n0\n\n",
        "Transfer-Encoding : chunked\n\n0\n\n",
        "Host: b.test\n\n",
    ] {
        has(&proxy.request("POST /", rest).await, " 400 ");
    }
    has(&proxy.request("POST /", "Content-Length: 5\n\n").await, " 413 ");
    proxy.request("GET /", &format!("Big: {}\n\n", "x".repeat(200_000))).await;
    assert_eq!(proxy.seen.load(Ordering::SeqCst), 0);
    has(&proxy.request("POST /", "Transfer-Encoding: chunked\n\n5\nabcde\n0\n\n").await, " 413 ");
    has(&proxy.request("GET /", "Transfer-Encoding: chunked\n\n2\nab\n0\n\n").await, r#"b"ab""#);
    for lengths in [
        "Content-Length: 60\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\nContent-Length: 60",
    ] {
        let hidden = "GET /smuggled HTTP/1.0\nHost: a.test\n\n";
        let response =
            proxy.send(&format!("POST / HTTP/1.1\nHost: a.test\n{lengths}\n\n0\n\n{hidden}")).await;
        assert!(!response.contains("smuggled"), "{response}");
    }
}

#[tokio::test]
async fn slow_clients_and_tasks_time_out() {
    let short = Some(Duration::from_millis(50));
    let proxy = Fixture::start([
        Route { idle_timeout: short, ..route("/") },
        Route { response_timeout: short, ..route("/hang") },
    ])
    .await;
    has(&proxy.request("POST /", "Content-Length: 5\n\nab").await, " 408 ");
    has(&proxy.get("/hang").await, " 504 ");
}

#[tokio::test]
async fn only_safe_requests_are_repeated() {
    let proxy = Fixture::start([route("/")]).await;
    has(&proxy.request("POST /crash", "\n").await, " 502 ");
    assert_eq!(proxy.seen.swap(0, Ordering::SeqCst), 1);
    has(&proxy.get("/crash").await, " 502 ");
    assert_eq!(proxy.seen.load(Ordering::SeqCst), 3);
    proxy.set_tasks(&[DEAD, SECOND]);
    for _ in 0..3 {
        has(&proxy.request("POST /", "Content-Length: 2\n\nab").await, r#"b"ab""#);
    }
}

#[tokio::test]
async fn requests_are_held_for_a_bounded_time() {
    let proxy = Fixture::start([
        route("/"),
        Route { hold_timeout: Some(Duration::from_millis(50)), ..route("/brief") },
    ])
    .await;
    for (tasks, status) in [(&[][..], " 503 "), (&[DEAD], " 502 ")] {
        proxy.set_tasks(tasks);
        let (held, ()) = tokio::join!(proxy.get("/"), async {
            has(&proxy.get("/brief").await, status);
            proxy.set_tasks(&[SECOND]);
        });
        has(&held, "task=127.0.0.2");
    }
}

#[tokio::test]
async fn requests_alternate_unless_a_cookie_selects_the_task() {
    let proxy =
        Fixture::start([Route { sticky_cookie: Some("id".to_owned()), ..route("/") }]).await;
    proxy.set_tasks(&[FIRST, SECOND]);
    has(&proxy.get("/").await, "task=127.0.0.1");
    let response = proxy.get("/").await;
    let cookie = response.split("Set-Cookie: ").nth(1).unwrap().split(';').next().unwrap();
    let headers = format!("Cookie: a=b\nCookie: {cookie}\n\n");
    for _ in 0..3 {
        has(&proxy.request("GET /", &headers).await, "task=127.0.0.2");
    }
    proxy.set_tasks(&[FIRST]);
    has(&proxy.request("GET /", &headers).await, "Set-Cookie: id=");
}

#[tokio::test]
async fn streams_outlive_their_route_and_endpoint() {
    let proxy = Fixture::start([route("/")]).await;
    let mut socket = proxy
        .open("GET /socket HTTP/1.1\nHost: a.test\nConnection: Upgrade\nUpgrade: websocket\n\n")
        .await;
    read_until(&mut socket, "\r\n\r\n").await;
    let mut stream = proxy
        .open("POST /stream HTTP/1.1\nHost: a.test\nTransfer-Encoding: chunked\n\n3\none\n")
        .await;
    read_until(&mut stream, "one").await;
    proxy.set_tasks(&[SECOND]);
    proxy.proxy.apply(Change::Routes { host: "a.test".to_owned(), routes: Vec::new() }).unwrap();
    for mut connection in [stream, socket] {
        connection.write_all(b"3\r\ntwo\r\n").await.unwrap();
        read_until(&mut connection, "two").await;
    }
}

#[tokio::test]
async fn grpc_uses_http2_and_keeps_trailers() {
    let proxy = Fixture::start([route("/")]).await;
    let stream = TokioIo::new(proxy.open("").await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    let body = Full::<Bytes>::from("message")
        .with_trailers(std::future::ready(Some(Ok(trailers.clone()))));
    let request = Request::post("http://a.test/stream").header("content-type", "application/grpc");
    let response = sender.send_request(request.body(body).unwrap()).await.unwrap();
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers(), Some(&trailers));
    assert_eq!(body.to_bytes(), "message");
}

#[tokio::test]
async fn a_reset_flood_ends_the_connection() {
    let proxy = Fixture::start([route("/")]).await;
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    let mut flood = frame(4, 0, 0, &[]);
    for stream in (1..2000).step_by(2) {
        // HEADERS for "GET http://a.test/", then RST_STREAM with CANCEL.
        flood.extend(frame(1, 5, stream, b"\x82\x86\x84\x01\x06a.test"));
        flood.extend(frame(3, 0, stream, &[0, 0, 0, 8]));
    }
    let mut client = proxy.open("PRI * HTTP/2.0\n\nSM\n\n").await;
    let _ = client.write_all(&flood).await;
    let _ = client.read_to_end(&mut Vec::new()).await;
    has(&proxy.get("/").await, " 200 ");
    assert!(proxy.seen.load(Ordering::SeqCst) < 200);
}
