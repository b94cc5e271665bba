//! A mock registry with authentication and fault injection: corrupt data, dropped connections,
//! errors and delays.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, header};
use hyper_util::rt::TokioIo;
use shoal_image::{Credentials, Digest, RegistryCredentials};
use shoal_lock::Mutex;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;

use crate::image_fixtures::TestImage;

/// A fault to inject into the next request for a path.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// Responds with this HTTP status.
    Status(u16),
    /// Drops the connection after sending this many bytes.
    Disconnect(usize),
    /// Inverts the byte at this offset.
    Corrupt(usize),
    /// Appends these bytes to the content.
    Append(&'static [u8]),
    /// Sends half of the content, then waits for [`Server::release`].
    Hold,
    /// Ignores the Range header.
    NoRange,
    /// Redirects to this URL.
    Redirect(String),
}

/// Authentication required by the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum AuthMode {
    #[default]
    Open,
    /// Bearer tokens, issued for `user`:`pass` or, if allowed, anonymously.
    Token { anonymous: bool },
    /// Basic authentication with `user`:`pass`.
    Basic,
}

#[derive(Default)]
struct State {
    /// Media type and content, keyed by path relative to `/v2/`.
    content: BTreeMap<String, (String, Vec<u8>)>,
    faults: BTreeMap<String, VecDeque<Fault>>,
    /// Requested paths, each followed by its range, if any.
    requests: Vec<String>,
    /// Path and Authorization header of every request, including rejected ones.
    authorizations: Vec<(String, String)>,
    access: AuthMode,
    tokens: usize,
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
    gate: Arc<tokio::sync::watch::Sender<bool>>,
    task: AbortHandle,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns credentials for `user` at the server. The correct password is `pass`.
pub(crate) fn credentials_for(server: &Server, password: &str) -> RegistryCredentials {
    let (username, password) = ("user".to_owned(), password.to_owned());
    let credentials = Credentials::Password { username, password };
    RegistryCredentials::from_iter([(server.address.to_string(), credentials)])
}

type Body = UnsyncBoxBody<Bytes, io::Error>;

impl Server {
    pub(crate) async fn start() -> Self {
        // Reserve the port until the process exits, so that another test's server cannot take over
        // the address of a stopped one.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = Box::leak(Box::new(reserved)).local_addr().unwrap();
        let listener = TcpListener::bind(address).await.unwrap();
        let state = Arc::new(Mutex::new(State::default()));
        let gate = Arc::new(tokio::sync::watch::channel(false).0);
        let (shared, opened) = (Arc::clone(&state), gate.subscribe());
        let task = tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                let (shared, opened) = (Arc::clone(&shared), opened.clone());
                let service = service_fn(move |request: Request<Incoming>| {
                    let (shared, opened) = (Arc::clone(&shared), opened.clone());
                    async move {
                        let (head, body) = request.into_parts();
                        let body = body.collect().await.map(|body| body.to_bytes());
                        let request = Request::from_parts(head, body.unwrap_or_default());
                        Ok::<_, Infallible>(respond(&shared, &opened, address, &request))
                    }
                });
                let connection = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service);
                // Connection errors are expected here.
                tokio::spawn(async move { drop(connection.await) });
            }
        });
        Self { address, state, gate, task: task.abort_handle() }
    }

    /// Returns the image reference `127.0.0.1:PORT/NAME`.
    pub(crate) fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.address)
    }

    /// Stores an image under a repository and tag.
    pub(crate) fn push(&self, repository: &str, tag: &str, built: &TestImage) {
        for blob in built.blobs() {
            self.put(
                &format!("{repository}/blobs/{}", Digest::of(blob)),
                "application/octet-stream",
                blob,
            );
        }
        self.manifest(repository, tag, crate::image_fixtures::MANIFEST, &built.manifest);
    }

    pub(crate) fn manifest(&self, repository: &str, tag: &str, kind: &str, manifest: &[u8]) {
        for version in [tag, Digest::of(manifest).as_str()] {
            self.put(&format!("{repository}/manifests/{version}"), kind, manifest);
        }
    }

    pub(crate) fn put(&self, path: &str, kind: &str, bytes: &[u8]) {
        let content = (kind.to_owned(), bytes.to_vec());
        self.state.lock().content.insert(path.to_owned(), content);
    }

    pub(crate) fn fault(&self, path: &str, fault: Fault) {
        self.state.lock().faults.entry(path.to_owned()).or_default().push_back(fault);
    }

    pub(crate) fn set_auth(&self, access: AuthMode) {
        self.state.lock().access = access;
    }

    /// Invalidates all tokens issued so far.
    pub(crate) fn expire_tokens(&self) {
        self.state.lock().tokens += 1;
    }

    /// Releases all current and future held responses.
    pub(crate) fn release(&self) {
        self.gate.send_replace(true);
    }

    /// Returns the number of requests for a path.
    pub(crate) fn request_count(&self, path: &str) -> usize {
        let state = self.state.lock();
        state.requests.iter().filter(|request| request.split(' ').next() == Some(path)).count()
    }

    /// Returns the path and Authorization header of every request so far.
    pub(crate) fn authorizations(&self) -> Vec<(String, String)> {
        self.state.lock().authorizations.clone()
    }

    /// Returns all content requests so far.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.state.lock().requests.clone()
    }
}

fn respond(
    state: &Mutex<State>,
    gate: &tokio::sync::watch::Receiver<bool>,
    address: SocketAddr,
    request: &Request<Bytes>,
) -> Response<Body> {
    let mut state = state.lock();
    let get = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let authorization = get(header::AUTHORIZATION).unwrap_or_default();
    state.authorizations.push((request.uri().path().to_owned(), authorization.to_owned()));
    // `user:pass`.
    let is_user = authorization == "Basic dXNlcjpwYXNz";
    if request.uri().path() == "/token" && request.method() == Method::POST {
        let form = String::from_utf8_lossy(request.body());
        if !form.contains("grant_type=refresh_token") || !form.contains("refresh_token=identity") {
            return plain(400, r#"{"error": "invalid_grant"}"#);
        }
        state.tokens += 1;
        return plain(200, &format!(r#"{{"access_token": "t{}"}}"#, state.tokens));
    }
    if request.uri().path() == "/token" {
        let query = request.uri().query().unwrap_or_default();
        let scope = query.contains("pull") || !query.contains("scope");
        let anonymous = state.access == AuthMode::Token { anonymous: true };
        if !scope || !(is_user || anonymous && authorization.is_empty()) {
            return plain(401, r#"{"details": "incorrect username or password"}"#);
        }
        state.tokens += 1;
        return plain(200, &format!(r#"{{"token": "t{}"}}"#, state.tokens));
    }
    let allowed = match &state.access {
        AuthMode::Open => true,
        AuthMode::Token { .. } => authorization == format!("Bearer t{}", state.tokens),
        AuthMode::Basic => is_user,
    };
    if !allowed {
        let challenge = match &state.access {
            AuthMode::Basic => "Basic realm=\"test\"".to_owned(),
            _ => format!("Bearer realm=\"http://{address}/token\",service=\"test\""),
        };
        let mut response = plain(401, r#"{"errors": [{"message": "authentication required"}]}"#);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.parse().unwrap());
        return response;
    }
    let path = request.uri().path().strip_prefix("/v2/").unwrap_or_default().to_owned();
    if path.is_empty() {
        return plain(200, "{}");
    }
    let range = get(header::RANGE).map(|range| range.replace("bytes=", " ")).unwrap_or_default();
    state.requests.push(format!("{path}{range}"));
    let fault = state.faults.get_mut(&path).and_then(VecDeque::pop_front);
    let Some((kind, content)) = state.content.get(&path).cloned() else {
        return plain(404, r#"{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "unknown"}]}"#);
    };
    if let Some(Fault::Status(status)) = fault {
        return plain(status, r#"{"errors": [{"message": "on purpose"}]}"#);
    }
    if let Some(Fault::Redirect(to)) = fault {
        let mut response = plain(307, "");
        response.headers_mut().insert(header::LOCATION, to.parse().unwrap());
        return response;
    }
    let offset = range.trim().trim_end_matches('-').parse().unwrap_or(0);
    let partial = offset > 0 && !matches!(fault, Some(Fault::NoRange));
    let mut bytes = content[if partial { offset } else { 0 }..].to_vec();
    let mut response = Response::builder().header(header::CONTENT_TYPE, kind);
    if partial {
        let range = format!("bytes {offset}-{}/{}", content.len() - 1, content.len());
        response = response.status(206).header(header::CONTENT_RANGE, range);
    }
    match fault {
        Some(Fault::Corrupt(at)) => bytes[at] ^= 0xff,
        Some(Fault::Append(more)) => bytes.extend_from_slice(more),
        _ => {}
    }
    response = response.header(header::CONTENT_LENGTH, bytes.len());
    let body = match fault {
        Some(Fault::Disconnect(at)) => {
            stream_body(vec![Ok(bytes[..at].to_vec()), Err(io::Error::other("broken on purpose"))])
        }
        Some(Fault::Hold) => held_body(bytes, gate.clone()),
        _ => stream_body(vec![Ok(bytes)]),
    };
    response.body(body).unwrap()
}

fn plain(status: u16, text: &str) -> Response<Body> {
    let body = Full::new(Bytes::copy_from_slice(text.as_bytes()));
    Response::builder()
        .status(status)
        .body(body.map_err(|never| match never {}).boxed_unsync())
        .unwrap()
}

fn stream_body(chunks: Vec<io::Result<Vec<u8>>>) -> Body {
    let stream = futures_util::stream::unfold(chunks.into_iter(), |mut chunks| async move {
        let chunk = chunks.next()?;
        if chunk.is_err() {
            // Let the data already sent arrive before dropping the connection.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Some((chunk.map(|bytes| Frame::data(Bytes::from(bytes))), chunks))
    });
    BodyExt::boxed_unsync(StreamBody::new(stream))
}

fn held_body(bytes: Vec<u8>, gate: tokio::sync::watch::Receiver<bool>) -> Body {
    let half = bytes.len() / 2;
    let chunks = [bytes[..half].to_vec(), bytes[half..].to_vec()];
    let stream = futures_util::stream::unfold(
        (chunks.into_iter(), gate),
        |(mut chunks, mut gate)| async move {
            let chunk = chunks.next()?;
            if chunks.len() == 0 {
                gate.wait_for(|open| *open).await.ok()?;
            }
            Some((Ok(Frame::data(Bytes::from(chunk))), (chunks, gate)))
        },
    );
    BodyExt::boxed_unsync(StreamBody::new(stream))
}
