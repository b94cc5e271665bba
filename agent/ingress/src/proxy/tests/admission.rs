//! Rate limits and maintenance pages.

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
