//! One HTTP/2 connection to an agent, over a Unix socket, SSH or TLS.

use std::io::{self, ErrorKind};
use std::process::Stdio;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::uri::Authority;
use http::{HeaderValue, Request, Response, Version};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use shoal_proto::MAX_HEADER_BYTES;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio::process::{Child, Command};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{self, pki_types::ServerName};
use tonic::Status;
use tonic::body::Body;

use super::{ConnectError, Host, SshTarget};
use crate::dial::{LARGE_FRAME_BYTES, LARGE_WINDOW_BYTES, root_cause};
use crate::sanitize::sanitize_response;

/// Timeout for name resolution and the TCP and TLS handshakes together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Generous, because on a slow link a ping queues behind an upload.
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// The credentials for `https://` hosts.
pub(super) struct TlsAuth {
    pub(super) connector: TlsConnector,
    pub(super) authorization: HeaderValue,
}

/// A handle to an established connection.
#[derive(Clone)]
pub(super) struct Connection {
    host: Host,
    sender: SendRequest<Body>,
    authorization: Option<HeaderValue>,
}

impl Connection {
    pub(super) async fn open(host: &Host, auth: Option<&TlsAuth>) -> Result<Self, ConnectError> {
        match host {
            Host::Unix(path) => Self::start(host, open_socket(path).await?, None).await,
            Host::Ssh(target, path) => Self::over_ssh(host, target, path).await,
            Host::Https(address) => {
                Self::over_tls(host, address, auth.ok_or(ConnectError::MissingToken)?).await
            }
        }
    }

    async fn over_ssh(host: &Host, target: &SshTarget, path: &str) -> Result<Self, ConnectError> {
        let failed = |cause| ConnectError::Io { host: host.to_string(), cause };
        let words = ["ctl", "dial-stdio", path];
        let words = if path.is_empty() { &words[..2] } else { &words[..] };
        let ssh = target.command(&["-o", "ClearAllForwardings=yes"], words);

        // `ssh` stays in the foreground process group, so that it can prompt. It must survive
        // Ctrl-C, which the client may want to forward to a container.
        let mut child = Command::new("sh")
            .args(["-c", r#"trap '' INT QUIT; exec "$0" "$@""#])
            .arg(ssh.get_program())
            .args(ssh.get_args())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let mut output = BufReader::new(output);

        // The agent starts with a SETTINGS frame (RFC 9113, section 3.4), whose first byte is 0.
        let first = output.fill_buf().await.map_err(failed)?.first().copied();
        match first {
            Some(0) => Self::start(host, tokio::io::join(output, input), Some(child)).await,
            Some(_) => Err(ConnectError::ShellOutput { host: host.to_string() }),
            None => {
                drop(input);
                let status = child.wait().await.map_err(failed)?;
                Err(ConnectError::Ssh { host: host.to_string(), status })
            }
        }
    }

    async fn over_tls(
        host: &Host,
        address: &Authority,
        auth: &TlsAuth,
    ) -> Result<Self, ConnectError> {
        let name = address.host().trim_matches(['[', ']']);
        let handshake = async {
            let stream = TcpStream::connect((name, address.port_u16().unwrap_or(443))).await?;
            stream.set_nodelay(true)?;
            let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
            auth.connector.connect(name, stream).await
        };

        let stream = tokio::time::timeout(CONNECT_TIMEOUT, handshake).await;
        let stream = stream.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|cause| {
            let host = host.to_string();
            match cause.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) {
                true => ConnectError::Untrusted { host, cause },
                false => ConnectError::PortUnreachable { host, cause },
            }
        })?;
        let connection = Self::start(host, stream, None).await?;
        Ok(Self { authorization: Some(auth.authorization.clone()), ..connection })
    }

    /// Starts HTTP/2 on `stream`, and keeps `ssh` running until it exits or the runtime stops.
    async fn start(
        host: &Host,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        ssh: Option<Child>,
    ) -> Result<Self, ConnectError> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .max_header_list_size(MAX_HEADER_BYTES)
            .initial_connection_window_size(LARGE_WINDOW_BYTES)
            .max_frame_size(LARGE_FRAME_BYTES)
            .keep_alive_interval((!matches!(host, Host::Unix(_))).then_some(PING_INTERVAL))
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let (sender, driver) = builder.handshake(TokioIo::new(stream)).await.map_err(|error| {
            ConnectError::Io { host: host.to_string(), cause: io::Error::other(error) }
        })?;
        tokio::spawn(driver);
        if let Some(mut ssh) = ssh {
            tokio::spawn(async move { ssh.wait().await });
        }
        Ok(Self { host: host.clone(), sender, authorization: None })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a call. After an error, it is unknown whether the agent received it.
    pub(super) async fn send(mut self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let uri = match &self.host {
            Host::Https(address) => format!("https://{address}{}", head.uri.path()),
            Host::Unix(_) | Host::Ssh(..) => format!("http://agent{}", head.uri.path()),
        };
        head.uri = uri.parse().map_err(|_| Status::invalid_argument("invalid method path"))?;
        head.version = Version::HTTP_2;
        if let Some(authorization) = self.authorization {
            head.headers.entry(AUTHORIZATION).or_insert(authorization);
        }

        let host = self.host;
        let lost = move |error: hyper::Error| {
            Status::unavailable(format!("lost the connection to {host}: {}", root_cause(&error)))
        };
        let response = self.sender.send_request(Request::from_parts(head, body)).await;
        Ok(sanitize_response(response.map_err(&lost)?.map(|body| Body::new(body.map_err(lost)))))
    }
}

/// Connects to an agent's Unix socket.
///
/// # Errors
/// Fails if no agent listens at `path`, or the user may not connect.
pub async fn open_socket(path: &str) -> Result<UnixStream, ConnectError> {
    let host = format!("unix://{path}");
    UnixStream::connect(path).await.map_err(|cause| match cause.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => ConnectError::NotRunning { host },
        ErrorKind::PermissionDenied => ConnectError::PermissionDenied { host },
        _ => ConnectError::Io { host, cause },
    })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};
    use prost::bytes::Bytes;
    use tokio::sync::Notify;

    use super::*;
    use crate::client::Transport;
    use crate::listener::{self, Limits, Protocol};

    const LINE: &[u8] = b"a short line of a log";
    const LINES: usize = 40_000;

    /// Connects to a server that sends a log for /log, never reads the request for /stall, and echoes
    /// other requests. It notifies `sent` at the end of a log.
    async fn connect(sent: Arc<Notify>) -> Connection {
        const LIMITS: Limits = Limits::new(Protocol::Grpc);
        let handler = Transport::from_fn(move |request| {
            let sent = sent.clone();
            let lines = (1..=LINES).map(move |number| {
                if number == LINES {
                    sent.notify_one();
                }
                Ok::<_, Infallible>(Frame::data(Bytes::from_static(LINE)))
            });
            async move {
                Ok(Response::new(match request.uri().path() {
                    "/log" => Body::new(StreamBody::new(stream::iter(lines))),
                    "/stall" => return Ok(Response::new(Body::new(Unread(request.into_body())))),
                    _ => request.into_body(),
                }))
            }
        });

        let (client, server) = tokio::io::duplex(4096);
        tokio::spawn(listener::serve(listener::Connection::new(server), &LIMITS, handler, None));
        Connection::start(&Host::Unix(String::new()), client, None).await.unwrap()
    }

    /// A response that never ends, and keeps its request's body open.
    struct Unread(#[expect(dead_code)] Body);

    impl http_body::Body for Unread {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<Option<Result<Frame<Bytes>, Status>>> {
            std::task::Poll::Pending
        }
    }

    async fn call(connection: &Connection, path: &str, bytes: usize) -> Body {
        let request = Request::post(path).body(Body::new(Full::<Bytes>::from(vec![0; bytes])));
        connection.clone().send(request.unwrap()).await.unwrap().into_body()
    }

    #[tokio::test]
    async fn paused_reader_of_short_lines_keeps_its_connection() {
        let sent = Arc::new(Notify::new());
        let connection = connect(sent.clone()).await;

        let log = call(&connection, "/log", 0).await;
        tokio::time::timeout(Duration::from_secs(60), sent.notified()).await.unwrap();
        assert_eq!(log.collect().await.unwrap().to_bytes().len(), LINES * LINE.len());
    }

    #[tokio::test]
    async fn unread_request_does_not_block_other_calls() {
        let connection = connect(Arc::default()).await;
        let _stalled = call(&connection, "/stall", 4 << 20).await;

        let echoed = call(&connection, "/echo", 4 << 20).await.collect();
        let echoed = tokio::time::timeout(Duration::from_secs(60), echoed).await.unwrap();
        assert_eq!(echoed.unwrap().to_bytes().len(), 4 << 20);
    }
}
