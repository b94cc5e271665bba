//! Messages that hyper refuses by default, although they are safe to forward. `make acceptance` compares
//! many more with nginx.

use super::*;

const TARGET: &str = r#"/a<b>`c`?filter={"a":"<1>"}"#;

#[tokio::test]
async fn unusual_requests_reach_the_task() {
    let proxy = Fixture::start([route("/")]).await;
    has(&proxy.get(TARGET).await, &format!("HTTP/1.1 {TARGET} "));
    has(&proxy.send("GET / HTTP/1.0\nHost: a.test:\n\n").await, " 200 ");
    let headers = "X-Tag: a\n".repeat(500);
    has(&proxy.request("GET /", &format!("{headers}X-Last: z\n\n")).await, r#""x-last": "z""#);

    let stream = TokioIo::new(proxy.open("").await);
    let (mut sender, connection) = crate::http2_client().handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(format!("http://a.test{TARGET}")).body(Full::<Bytes>::default());
    let body = sender.send_request(request.unwrap()).await.unwrap().into_body();
    has(&String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()), TARGET);
}

#[tokio::test]
async fn unusual_responses_reach_the_client_repaired() {
    let proxy = Fixture::start([]).await;
    let task = TcpListener::bind((FIRST, 0)).await.unwrap();
    let routes = vec![Route { port: task.local_addr().unwrap().port(), ..route("/") }];
    proxy.proxy.apply(Change::Routes { host: "a.test".to_owned(), routes }).unwrap();

    let links = "Link: </a.js>; rel=preload\r\n".repeat(120);
    for (sent, expected) in [
        (links.as_str(), links.as_str()),
        ("X-Name : a\r\n", "\r\nX-Name: a\r\n"),
        ("X-Name: a\r\n b\r\n", "\r\nX-Name: a b\r\n"),
        ("no colon\r\nX-Name: a\r\n", "\r\nX-Name: a\r\n"),
    ] {
        let respond = async {
            let (mut stream, _) = task.accept().await.unwrap();
            read_until(&mut stream, "\r\n\r\n").await;
            let response = format!("HTTP/1.0 200 OK\r\n{sent}Content-Length: 4\r\n\r\nbody");
            stream.write_all(response.as_bytes()).await.unwrap();
        };
        let (response, ()) = tokio::join!(proxy.get("/"), respond);
        has(&response, expected);
        assert!(response.ends_with("\r\n\r\nbody") && !response.contains("colon"), "{response}");
    }
}
