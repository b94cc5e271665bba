//! The PROXY protocol, the health path and redirects behind a load balancer.

use super::*;

const V1: &[u8] = b"PROXY TCP4 203.0.113.7 192.0.2.1 4000 80\r\n";
const V1_IPV6: &[u8] = b"PROXY TCP6 2001:db8::7 2001:db8::1 4000 80\r\n";
const FORGING_REQUEST: &[u8] = b"POST / HTTP/1.0\r\nHost: a.test\r\nContent-Length: 0\r\n\
    X-Forwarded-For: 198.51.100.1\r\nX-Forwarded-Proto: https\r\n\r\n";
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;

/// Returns a version 2 header with the addresses of [`V1`].
fn v2(command: u8, fields: &[u8]) -> Vec<u8> {
    let mut header = b"\r\n\r\n\0\r\nQUIT\n".to_vec();
    header.extend([command, 0x11]);
    header.extend(u16::try_from(12 + fields.len()).unwrap().to_be_bytes());
    header.extend([203, 0, 113, 7, 192, 0, 2, 1, 15, 160, 0, 80]);
    header.extend(fields);
    header
}

fn accept_from(fixture: &Fixture, ranges: &[&str]) {
    let trusted_proxies = ranges.iter().map(|range| range.parse().unwrap()).collect();
    let settings =
        Settings { trusted_proxies, proxy_protocol: true, https_port: 8443, ..Settings::default() };
    fixture.proxy.apply(Change::Settings(settings)).unwrap();
}

/// Sends `header` and [`FORGING_REQUEST`] in pieces of `size` bytes.
async fn send_pieces(fixture: &Fixture, header: &[u8], size: usize) -> String {
    let mut stream = fixture.open("").await;
    stream.set_nodelay(true).unwrap();
    for piece in [header, FORGING_REQUEST].concat().chunks(size) {
        let _ = stream.write_all(piece).await;
        tokio::task::yield_now().await;
    }
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response).await;
    response
}

async fn send(fixture: &Fixture, header: &[u8]) -> String {
    send_pieces(fixture, header, usize::MAX).await
}

#[tokio::test]
async fn proxy_header_names_the_client_even_if_it_is_split() {
    let proxy = Fixture::start([route("/")]).await;
    accept_from(&proxy, &["127.0.0.1/32"]);
    let padding = [vec![4, 2, 0], vec![0; 512]].concat();
    for (header, client) in [
        (V1.to_vec(), "203.0.113.7"),
        (V1_IPV6.to_vec(), "2001:db8::7"),
        (b"PROXY TCP6 ::ffff:203.0.113.7 ::1 4000 80\r\n".to_vec(), "203.0.113.7"),
        (b"PROXY UNKNOWN\r\n".to_vec(), "127.0.0.1"),
        (v2(PROXY, &padding), "203.0.113.7"),
        (v2(LOCAL, &[]), "127.0.0.1"),
        (Vec::new(), "198.51.100.1, 127.0.0.1"),
    ] {
        for size in [1, usize::MAX] {
            let response = send_pieces(&proxy, &header, size).await;
            has(&response, &format!(r#""x-forwarded-for": "{client}""#));
        }
    }
    // The load balancer's client is a trusted CDN.
    accept_from(&proxy, &["127.0.0.1/32", "203.0.113.0/24"]);
    has(&send(&proxy, V1).await, r#""x-real-ip": "198.51.100.1""#);
}

#[tokio::test]
async fn untrusted_repeated_and_malformed_headers_are_refused() {
    let proxy = Fixture::start([route("/")]).await;
    for header in [V1.to_vec(), v2(PROXY, &[])] {
        proxy.trust("127.0.0.1/32");
        has(&send(&proxy, &header).await, " 400 ");
        // A range does not include a node's address.
        accept_from(&proxy, &["127.0.0.0/8"]);
        has(&send(&proxy, &header).await, " 400 ");
        accept_from(&proxy, &["127.0.0.1/32", "203.0.113.0/24"]);
        has(&send(&proxy, &header.repeat(2)).await, " 400 ");
    }
    for header in [b"PROXY TCP4 a b 1 2\r\n".to_vec(), b"PROXY ".repeat(30), v2(0x2f, &[])] {
        assert_eq!(send(&proxy, &header).await, "");
    }
    let mut truncated = proxy.open("PROXY TCP4 ").await;
    truncated.shutdown().await.unwrap();
    assert!(truncated.read_u8().await.is_err());
    assert_eq!(proxy.seen.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn allow_applies_to_the_client_in_the_proxy_header() {
    let allow = ["203.0.113.0/24", "198.51.100.0/24", "127.0.0.1/32"];
    let allow = allow.map(|range| range.parse().unwrap()).to_vec();
    let proxy = Fixture::start([Route { allow, ..route("/") }]).await;
    accept_from(&proxy, &["127.0.0.1/32"]);
    has(&send(&proxy, V1).await, " 200 ");
    has(&send(&proxy, V1_IPV6).await, " 403 ");
}

#[tokio::test]
async fn terminated_tls_causes_no_redirect_loop() {
    let proxy = Fixture::start([Route { tls: true, ..route("/") }]).await;
    for claim in [
        "X-Forwarded-Proto: https",
        "CloudFront-Forwarded-Proto: https",
        "Forwarded: for=_a;Proto=\"https\"",
    ] {
        let (direct, by_cdn) = (format!("{claim}\n\n"), format!("{claim}\nVia: 1.1 cdn\n\n"));
        accept_from(&proxy, &[]);
        has(&proxy.request("GET /", &direct).await, "Location: https://a.test:8443/\r");
        has(&proxy.request("GET /", &by_cdn).await, "403 Forbidden\n\nThis site requires HTTPS");
        accept_from(&proxy, &["127.0.0.1/32"]);
        has(&proxy.request("GET /", &by_cdn).await, " 200 ");
    }
    has(&send(&proxy, b"PROXY TCP4 203.0.113.7 192.0.2.1 4000 443\r\n").await, " 200 ");
    has(&send(&proxy, &v2(PROXY, &[0x20, 0, 5, 1, 0, 0, 0, 0])).await, " 200 ");
    let public = "Location: https://a.test/\r";
    has(&send(&proxy, &v2(PROXY, &[0x20, 0, 5, 0, 0, 0, 0, 0])).await, public);
    has(&send(&proxy, V1).await, public);
    has(&proxy.request("GET /", "X-Forwarded-Proto: http\n\n").await, public);
}

#[tokio::test]
async fn health_path_answers_for_any_host_and_hides_no_other_path() {
    let proxy = Fixture::start([route("/")]).await;
    let check = proxy.proxy.health_check();
    assert!(!check.is_polled());
    for (problem, status) in [(None, " 200 "), (Some(Unhealthy::ShuttingDown), " 503 ")] {
        check.set(problem);
        for method in ["GET", "HEAD", "OPTIONS"] {
            for rest in ["1.0", "1.1", "1.1\nHost: 192.0.2.1", "1.1\nHost: a.test"] {
                let request = format!("{method} /.well-known/shoal/health?x HTTP/{rest}\n\n");
                has(&proxy.send(&request).await, status);
            }
        }
        has(&proxy.get("/healthz").await, "task=");
    }
    assert!(check.is_polled());
}
