//! Rate limits, overload and maintenance pages.

use std::io::Write;

use shoal_proto::v1::{HttpRoute, MaintenancePage, RouteRateLimit};

use super::*;

async fn get_as(proxy: &Fixture, client: &str) -> String {
    proxy.request("GET /", &format!("X-Forwarded-For: {client}\n\n")).await
}

fn hourly_limit() -> Option<RateLimit> {
    let period = Some(shoal_proto::ProtoDuration { seconds: 3600, nanos: 0 });
    let rate_limit = Some(RouteRateLimit { requests: 1, period, burst: None });
    RateLimit::of(&HttpRoute { rate_limit, ..HttpRoute::default() })
}

#[tokio::test]
async fn other_spellings_of_a_path_are_served_within_its_rate_limit() {
    let proxy =
        Fixture::start([route("/"), Route { rate_limit: hourly_limit(), ..route("/login") }]).await;
    has(&proxy.get("/Login").await, "200 OK");
    for path in ["/login", "/Login", "//login", "/%6cogin", "/a/../login"] {
        has(&proxy.get(path).await, "429 Too Many Requests");
    }
    for path in ["/", "/logins", "/a/login", "/a/b/../login"] {
        has(&proxy.get(path).await, "200 OK");
    }
}

#[tokio::test]
async fn rate_limit_follows_the_real_client_and_outlives_other_changes() {
    let rate_limit = hourly_limit();
    let proxy = Fixture::start([Route { rate_limit, ..route("/") }, route("/free")]).await;
    has(&get_as(&proxy, "192.0.2.1").await, "200 OK");
    has(&get_as(&proxy, "192.0.2.2").await, "Retry-After: 3");
    has(&proxy.get("/free").await, "200 OK");
    proxy.trust("127.0.0.1/32");
    has(&get_as(&proxy, "192.0.2.2").await, "200 OK");
    let routes = vec![Route { rate_limit, compress: true, ..route("/") }];
    proxy.proxy.apply(Change::Routes { host: "a.test".to_owned(), routes }).unwrap();
    has(&get_as(&proxy, "192.0.2.3, 192.0.2.2").await, "429 Too Many Requests");
}

#[tokio::test]
async fn overloaded_proxy_starts_another_client_before_a_flood() {
    const FLOOD: usize = 60;
    let proxy = Fixture::start([route("/")]).await;
    // All loopback addresses are one client, so a PROXY header names the clients.
    let trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
    let settings = Settings { trusted_proxies, proxy_protocol: true, ..Settings::default() };
    proxy.proxy.apply(Change::Settings(settings)).unwrap();
    // Blocks the runtime, so that all connections wait in the kernel's queue.
    let send_from = |host: u8| {
        let mut socket = std::net::TcpStream::connect(proxy.address).unwrap();
        let header = format!("PROXY TCP4 192.0.2.{host} 192.0.2.1 1000 80\r\n");
        let request = header + "GET / HTTP/1.0\r\nHost: a.test\r\n\r\n";
        socket.write_all(request.as_bytes()).unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut stream = TcpStream::from_std(socket).unwrap();
        async move {
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            has(&response, "200 OK");
        }
    };
    let flood: Vec<_> = (0..FLOOD).map(|_| send_from(8)).collect();
    let other = [9; 3].map(send_from);
    for _ in 0..4 {
        std::thread::sleep(listener::OVERLOADED_ROUND);
        tokio::task::yield_now().await;
    }
    for response in other {
        response.await;
    }
    let served = proxy.seen.load(Ordering::SeqCst);
    assert!(served < FLOOD * 2 / 3, "{served} requests were served first");
    for response in flood {
        response.await;
    }
}

#[tokio::test]
async fn maintenance_page_spares_challenges_and_bypass_addresses() {
    let (message, bypass) = ("<b>Soon".to_owned(), vec!["192.0.2.0/24".to_owned()]);
    let page = MaintenancePage { message, bypass, ..MaintenancePage::default() };
    let maintenance = Some(Arc::new(Maintenance::new(&page)));
    let response_headers = vec![("cache-control".to_owned(), "max-age=9999".to_owned())];
    let proxy = Fixture::start([Route { maintenance, response_headers, ..route("/") }]).await;
    let response = get_as(&proxy, "192.0.2.1").await;
    for expected in ["503 Service", "Retry-After: 300", "Cache-Control: no-store", "&lt;b>Soon"] {
        has(&response, expected);
    }
    proxy.proxy.apply(Change::Challenges([("a".to_owned(), "proof".to_owned())].into())).unwrap();
    has(&proxy.get("/.well-known/acme-challenge/a").await, "proof");
    assert_eq!(proxy.seen.load(Ordering::SeqCst), 0);
    proxy.trust("127.0.0.1/32");
    has(&get_as(&proxy, "192.0.2.1").await, "200 OK");
}
