//! The deadline that a gRPC client sets for a call (gRPC over HTTP/2, "Timeout").

use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

use crate::client::Transport;

const MAX_DIGITS: usize = 8;

/// Sends a call to `handler`, and cancels it if the response does not begin before the deadline. A
/// malformed deadline is ignored.
pub(super) fn send(
    handler: &Transport,
    request: Request<Body>,
) -> BoxFuture<'static, Response<Body>> {
    let timeout = request.headers().get("grpc-timeout").and_then(|text| parse(text.to_str().ok()?));
    let response = handler.send(request);
    let Some(timeout) = timeout else { return response };
    Box::pin(async move {
        let response = tokio::time::timeout(timeout, response).await;
        response.unwrap_or_else(|_| Status::cancelled("Timeout expired").into_http())
    })
}

fn parse(text: &str) -> Option<Duration> {
    let digits = text.len().checked_sub(1).filter(|digits| *digits <= MAX_DIGITS)?;
    let (count, unit) = text.split_at_checked(digits)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancels_a_call_at_its_deadline() {
        assert_eq!(parse("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(["", "S", "5", "5s", "123456789n"].map(parse), [None; 5]);
        let request = Request::builder().header("grpc-timeout", "5m").body(Body::empty()).unwrap();
        let response = send(&Transport::from_fn(|_| std::future::pending()), request).await;
        let status = Status::from_header_map(response.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::Cancelled);
    }
}
