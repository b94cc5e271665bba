//! The authenticated sender of a request, and the headers that carry it between nodes.

use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use shoal_proto::v1::Author;

use crate::identity::NodeIdentity;

const USER_HEADER: &str = "shoal-user";
const NODE_HEADER: &str = "shoal-node";

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Principal {
    /// A client of the node port that presented no certificate.
    Anonymous,
    /// A node that acts on its own behalf.
    Node(NodeIdentity),
    /// A user whom this node authenticated.
    User(Author),
    /// A user whose request a current manager forwarded.
    ForwardedUser(Author),
}

impl Principal {
    /// Returns the user to whom changes are attributed, if the principal is a user.
    #[must_use]
    pub fn user(&self) -> Option<&Author> {
        match self {
            Self::User(user) | Self::ForwardedUser(user) => Some(user),
            Self::Anonymous | Self::Node(_) => None,
        }
    }

    /// Writes the principal of a request into its headers, before the request is proxied to another
    /// node. Discards any values that the client supplied.
    pub fn forward(head: &mut Parts) {
        head.headers.remove(USER_HEADER);
        head.headers.remove(NODE_HEADER);
        let Some(author) = head.extensions.get::<Self>().and_then(Self::user) else { return };
        for (name, value) in [(USER_HEADER, &author.user), (NODE_HEADER, &author.node)] {
            // A name with control characters is sent empty. Without the headers, the request would
            // pass as the manager's own.
            let value = HeaderValue::from_bytes(value.as_bytes());
            head.headers.insert(name, value.unwrap_or(HeaderValue::from_static("")));
        }
    }
}

/// Returns the user that the headers claim. The caller must check that the sender is a manager.
pub(super) fn forwarded_user(headers: &HeaderMap) -> Option<Author> {
    let text = |name| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).into_owned());
    Some(Author { user: text(USER_HEADER)?, node: text(NODE_HEADER).unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(principal: Principal) -> Option<Author> {
        let request = http::Request::builder().header(USER_HEADER, "forged").extension(principal);
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        Principal::forward(&mut head);
        forwarded_user(&head.headers)
    }

    #[test]
    fn forwarding_replaces_the_user_that_the_client_claims() {
        let author = |user: &str| Author { user: user.to_owned(), node: "node-1".to_owned() };
        assert_eq!(forward(Principal::Anonymous), None);
        assert_eq!(forward(Principal::User(author("jörg"))), Some(author("jörg")));
        assert_eq!(forward(Principal::User(author("a\nb"))), Some(author("")));
    }
}
