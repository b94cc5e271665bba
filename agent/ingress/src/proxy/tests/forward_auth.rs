//! Forward authentication, with an auth service whose response the client selects.

use shoal_proto::v1;

use super::*;

/// Responds with the status in the `Cookie` header, or else 401, and echoes the request.
async fn auth_service(request: Request<Incoming>) -> std::io::Result<Response<Full<Bytes>>> {
    let cookie = request.headers().get("cookie").map_or("401", |value| value.to_str().unwrap());
    if cookie == "hang" {
        std::future::pending::<()>().await;
    }
    let echo = format!("{} {} {:?}", request.method(), request.uri(), request.headers());
    let response = Response::builder().status(cookie).header("location", "/portal");
    let response = response.header("set-cookie", "a=1").header("set-cookie", "b=2");
    let response = response.header("x-user", "ann").header("x-forwarded-user", "ann");
    response.header("x-unlisted", "1").body(Full::from(echo)).map_err(std::io::Error::other)
}

/// Protects `/`, but not `/open`. `/brief` has a short timeout, and `/gone` no auth service.
async fn protected(sign_in: &str) -> Fixture {
    let listener = TcpListener::bind((FIRST, 0)).await.unwrap();
    let spec = v1::ForwardAuth {
        url: format!("http://auth:{}/check?a=b", listener.local_addr().unwrap().port()),
        headers: ["X-User", "X_Role", "X-Forwarded-User", "Authorization"]
            .map(str::to_owned)
            .into(),
        sign_in: sign_in.to_owned(),
        ..v1::ForwardAuth::default()
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(auth_service);
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    let declared = [v1::HttpRoute { forward_auth: Some(spec.clone()), ..Default::default() }];
    let auth = ForwardAuth::new(&spec, |service, target| Route {
        service: service.to_owned(),
        port: target.target_port().unwrap(),
        ..Route::default()
    });
    let (mut brief, mut gone) = (auth.clone(), auth.clone());
    (brief.timeout, gone.target) = (Duration::from_millis(20), None);
    let routes =
        [("/", Some(auth)), ("/open", None), ("/brief", Some(brief)), ("/gone", Some(gone))];
    let fixture = Fixture::start(routes.map(|(path, auth)| {
        Route {
            forward_auth: auth.map(Box::new),
            identity_headers: IdentityHeaders::of(&declared),
            response_headers: ["cache-control", "cdn-cache-control"]
                .map(|name| (name.to_owned(), "max-age=9".to_owned()))
                .into(),
            ..route(path)
        }
    }))
    .await;
    let tasks = vec![backend(FIRST, 1)];
    fixture.proxy.apply(Change::Endpoints { service: "auth".to_owned(), tasks }).unwrap();
    fixture
}

#[tokio::test]
async fn only_a_2xx_response_admits_a_request() {
    let proxy = protected("").await;
    for status in ["302", "304", "401", "403", "404", "500"] {
        let response = proxy.request("GET /", &format!("Cookie: {status}\n\n")).await;
        has(&response, &format!("HTTP/1.1 {status} "));
        assert!(response.contains("no-store") && !response.contains("max-age"), "{response}");
        has(&response, "Location: /portal\r");
        has(&response, "Set-Cookie: b=2\r");
    }
    let _waiting = proxy.open("GET / HTTP/1.1\nHost: a.test\nCookie: hang\n\n").await;
    for (path, cookie) in [("/", "crash"), ("/", "101"), ("/brief", "hang"), ("/gone", "200")] {
        let response =
            proxy.request(&format!("GET {path}"), &format!("Cookie: {cookie}\n\n")).await;
        has(&response, "HTTP/1.1 503 ");
    }
    for path in ["/open/../x", "/public/%2e%2e/x"] {
        has(&proxy.request(&format!("GET {path}"), "Cookie: 200\n\n").await, "HTTP/1.1 400 ");
    }
    assert_eq!(proxy.seen.load(Ordering::SeqCst), 0);
    let response = proxy.request("PUT /", "Cookie: 202\nContent-Length: 2\n\nhi").await;
    for expected in [r#""x-user": "ann""#, r#"b"hi""#, "Set-Cookie: a=1\r", "Set-Cookie: b=2\r"] {
        has(&response, expected);
    }
    assert!(response.contains("Control: private") && !response.contains("Cdn-"), "{response}");
    assert!(!response.to_lowercase().contains("x-unlisted"), "{response}");
    proxy.proxy.apply(Change::RemoveService("auth".to_owned())).unwrap();
    has(&proxy.request("GET /", "Cookie: 200\n\n").await, "HTTP/1.1 503 ");
    has(&proxy.get("/open").await, "HTTP/1.1 200 ");
}

#[tokio::test]
async fn clients_can_neither_supply_nor_remove_identity_headers() {
    let proxy = protected("").await;
    proxy.trust("127.0.0.1/32");
    let forged = "X-Forwarded-Host: evil\nX-Forwarded-Prefix: /evil\nForwarded: host=evil\n\
        x-USER: evil\nX_User: evil\nX.User: evil\nX-Role: evil\nRemote_Groups: evil\n";
    let rest = format!(
        "Cookie: 200\nConnection: x-user\nAuthorization: evil\nTrailer: x-role, X-Role\n\
         Transfer-Encoding: chunked\n{forged}\n1\na\n0\n{forged}\n"
    );
    for (line, has_identity) in [("POST /", true), ("POST /open", false)] {
        let response = proxy.request(line, &rest).await;
        has(&response, "task=");
        assert!(!response.contains("evil"), "{response}");
        for header in [r#""x-user": "ann""#, r#""x-forwarded-user": "ann""#] {
            assert_eq!(response.contains(header), has_identity, "{response}");
        }
    }
}

#[tokio::test]
async fn auth_service_learns_the_request_that_was_routed() {
    let proxy = protected("").await;
    proxy.trust("127.0.0.1/32");
    let request = "DELETE /a%20b?c HTTP/1.1\nHost: A.Test.:81\nConnection: close\n\
        X-Forwarded-For: evil, 192.0.2.1\nX-Forwarded-Host: evil\nX-Forwarded-Uri: evil\n\
        X_Forwarded_Method: evil\nX-Original-URI: evil\nX_Original_Method: evil\nX-User: evil\n\
        If-None-Match: evil\nAuthorization: token\n\n";
    let response = proxy.send(request).await;
    assert!(!response.contains("evil"), "{response}");
    has(&response, "GET /check?a=b ");
    for (name, value) in [
        ("authorization", "token"),
        ("x-forwarded-for", "192.0.2.1"),
        ("x-forwarded-host", "a.test"),
        ("x-forwarded-method", "DELETE"),
        ("x-forwarded-uri", "/a%20b?c"),
        ("x-original-url", "http://a.test/a%20b?c"),
    ] {
        has(&response, &format!("{name:?}: {value:?}"));
    }
}

#[tokio::test]
async fn browsers_are_sent_to_the_sign_in_page() {
    for (page, location) in [
        ("/start", "/start?rd=%2Fa%3Fb%26c\r"),
        ("https://id.test/?next=", "https://id.test/?next=http%3A%2F%2Fa%2Etest%2F%2Fa%3Fb%26c\r"),
    ] {
        let proxy = protected(page).await;
        has(&proxy.request("GET //a?b&c", "Accept: text/html\n\n").await, location);
        has(&proxy.request("GET /", "Accept: text/html\nCookie: 403\n\n").await, " 403 ");
        has(&proxy.request("GET /", "Accept: */*\n\n").await, " 401 ");
    }
    has(&protected("/start").await.request("GET /start", "Accept: text/html\n\n").await, " 401 ");
}

#[tokio::test]
async fn uploads_and_tunnels_start_only_after_the_check() {
    let proxy = protected("").await;
    let upload = "PUT / HTTP/1.1\nHost: a.test\nExpect: 100-continue\nContent-Length: 2\n";
    let tunnel = "GET /socket HTTP/1.1\nHost: a.test\nConnection: upgrade\nUpgrade: websocket\n";
    for (head, cookie, status) in
        [(upload, 401, 401), (upload, 200, 100), (tunnel, 401, 401), (tunnel, 200, 101)]
    {
        let mut stream = proxy.open(&format!("{head}Cookie: {cookie}\n\n")).await;
        let mut start = [0; 12];
        stream.read_exact(&mut start).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&start), format!("HTTP/1.1 {status}"));
    }
}
