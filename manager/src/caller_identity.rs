//! Who asks for a change: the agent whose socket somebody is at says so, to its own manager or to the one that
//! leads. Nobody else is asked.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{HeaderMap, HeaderValue, Request, Response};
use shoal_proto::v1::Author;
use shoal_proto::v1::control_server::{ControlServer, SERVICE_NAME};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

use crate::api::Api;
use crate::leader_proxy::MAX_REQUEST;

const USER: &str = "shoal-user";
const NODE: &str = "shoal-node";

/// Puts the author on a request, in the place of whatever it says itself.
pub fn sign(headers: &mut HeaderMap, author: &Author) {
    for (name, value) in [(USER, &author.user), (NODE, &author.node)] {
        match HeaderValue::from_bytes(value.as_bytes()) {
            Ok(value) => drop(headers.insert(name, value)),
            // It has a control character.
            Err(_) => drop(headers.remove(name)),
        }
    }
}

fn author(headers: &HeaderMap) -> Option<Author> {
    let text = |name| {
        let value = headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
        String::from_utf8_lossy(value).into_owned()
    };
    let author = Author { user: text(USER), node: text(NODE) };
    (author != Author::default()).then_some(author)
}

/// The control API, which makes each change in the name of whoever has asked for it.
#[derive(Clone)]
pub(crate) struct SignedApi(pub(crate) Api);

impl NamedService for SignedApi {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<Request<Body>> for SignedApi {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let api = self.0.by(author(request.headers()));
        let server = ControlServer::new(api).max_decoding_message_size(MAX_REQUEST);
        Box::pin(server.oneshot(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_request_says_of_its_author_is_replaced() {
        let mut headers = HeaderMap::new();
        headers.insert(USER, HeaderValue::from_static("somebody else"));
        assert!(author(&HeaderMap::new()).is_none());
        let jörg = Author { user: "jörg".to_owned(), node: "node-1".to_owned() };
        sign(&mut headers, &jörg);
        assert_eq!(author(&headers), Some(jörg));
        sign(&mut headers, &Author { user: "a\nb".to_owned(), node: "node-1".to_owned() });
        assert_eq!(author(&headers).unwrap().user, "");
    }
}
