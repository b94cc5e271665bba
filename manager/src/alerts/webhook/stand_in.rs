//! An HTTP server on loopback that stands in for a third-party service in tests.

use std::collections::BTreeMap;

use reqwest::Url;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// A request that the server has received.
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) url: Url,
    /// Header values by lowercase name.
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

impl Request {
    /// Returns a parameter of the query or of a form in the body, or else an empty string.
    pub(crate) fn parameter(&self, name: &str) -> String {
        let form = Url::parse(&format!("http://form/?{}", self.body)).unwrap();
        let found = self.url.query_pairs().chain(form.query_pairs()).find(|(key, _)| key == name);
        found.map(|(_, value)| value.into_owned()).unwrap_or_default()
    }
}

/// Serves requests until the test ends, and returns the server's origin. `respond` returns the status
/// and the body.
pub(crate) async fn serve(
    mut respond: impl FnMut(&Request) -> (u16, String) + Send + 'static,
) -> String {
    // Another test of this process may have installed it.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());

    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let (status, body) = respond(&read(&mut stream).await);
            let length = body.len();
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    origin
}

async fn read(stream: &mut BufReader<TcpStream>) -> Request {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "incomplete request: {head}");
    }
    let fields = head.lines().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<String, String> =
        fields.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();

    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.unwrap();

    let mut words = head.split(' ');
    let method = words.next().unwrap().to_owned();
    let url = Url::parse(&format!("http://{}{}", headers["host"], words.next().unwrap())).unwrap();
    Request { method, url, headers, body: String::from_utf8(body).unwrap() }
}
