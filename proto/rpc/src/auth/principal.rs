//! The authenticated sender of a request, and the headers that carry it between nodes.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use http::header::{AUTHORIZATION, COOKIE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use prost::Message as _;
use shoal_proto::TokenId;
use shoal_proto::v1::{Access, Author, TokenSession, UserRole};

use crate::identity::NodeIdentity;

const USER_HEADER: &str = "shoal-user";
/// Has three values: the node that received the request, the client's address, and the key digest
/// of its session. A manager replaces this header, but passes on those that it does not know, so
/// a new value belongs here and not in a header of its own.
const NODE_HEADER: &str = "shoal-node";
const ACCESS_HEADER: &str = "shoal-access";

/// The [`Author::address`] of a client on a Unix socket.
pub const LOCAL_ADDRESS: &str = "local";

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Principal {
    /// A client of the node port that presented no certificate.
    Anonymous,
    /// A node that acts on its own behalf.
    Node(NodeIdentity),
    /// A user whom this node authenticated.
    User(User),
    /// A user whose request a current manager forwarded.
    ForwardedUser(User),
}

/// An authenticated user of the API.
#[derive(Debug, Clone, PartialEq)]
pub struct User {
    /// The name to which events attribute the user's actions.
    pub author: Author,
    /// The user's permissions.
    pub access: Access,
    /// The token that the user presented to this node, if any. Its revocation ends the user's calls.
    pub token: Option<TokenId>,
    /// The session that the user presented in place of a token. If forwarded, it has only its hash.
    pub session: Option<Box<TokenSession>>,
}

impl User {
    /// Creates a user that has `role` without presenting a token.
    #[must_use]
    pub fn new(author: Author, role: UserRole) -> Self {
        let access = Access { role: role.into(), ..Access::default() };
        Self { author, access, token: None, session: None }
    }

    /// Returns whether the user has the admin role.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.access.role() == UserRole::Admin
    }
}

impl Principal {
    /// Returns the user, if the principal is a user.
    #[must_use]
    pub fn user(&self) -> Option<&User> {
        match self {
            Self::User(user) | Self::ForwardedUser(user) => Some(user),
            Self::Anonymous | Self::Node(_) => None,
        }
    }

    /// Writes the principal of a request into its headers, before the request is proxied to another
    /// node. Discards the client's credentials and any identity that the client claims.
    pub fn forward(head: &mut Parts) {
        for name in [USER_HEADER, NODE_HEADER, ACCESS_HEADER] {
            head.headers.remove(name);
        }
        head.headers.remove(AUTHORIZATION);
        head.headers.remove(COOKIE);

        let Some(user) = head.extensions.get::<Self>().and_then(Self::user) else { return };
        let author = &user.author;
        let access = BASE64.encode(user.access.encode_to_vec());
        let session =
            user.session.as_ref().map(|session| BASE64.encode(&session.hash)).unwrap_or_default();

        for (name, value) in [
            (USER_HEADER, &author.user),
            (NODE_HEADER, &author.node),
            (NODE_HEADER, &author.address),
            (NODE_HEADER, &session),
            (ACCESS_HEADER, &access),
        ] {
            // A name with control characters is sent empty. Without the headers, the request would
            // pass as the manager's own.
            let value = HeaderValue::from_bytes(value.as_bytes());
            head.headers.append(name, value.unwrap_or(HeaderValue::from_static("")));
        }
    }
}

/// Names the sender in logs, without any credential.
impl fmt::Display for Principal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => formatter.write_str("anonymous"),
            Self::Node(identity) => write!(formatter, "node:{}", identity.node),
            Self::User(user) | Self::ForwardedUser(user) => formatter.write_str(&user.author.user),
        }
    }
}

/// Returns the user that the headers claim. The caller must check that the sender is a manager.
pub(super) fn forwarded_user(headers: &HeaderMap) -> Option<User> {
    let lossy = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let text = |name| headers.get(name).map(lossy);
    let mut origin = headers.get_all(NODE_HEADER).iter().map(lossy);
    let node = origin.next().unwrap_or_default();
    let address = origin.next().unwrap_or_default();
    let author = Author { user: text(USER_HEADER)?, node, address };

    // Missing or malformed permissions allow nothing.
    let access = text(ACCESS_HEADER).and_then(|text| BASE64.decode(text).ok()).unwrap_or_default();
    let access = Access::decode(&*access).unwrap_or_default();

    let hash = origin.next().and_then(|text| BASE64.decode(text).ok()).filter(|h| !h.is_empty());
    let session = hash.map(|hash| Box::new(TokenSession { hash, ..TokenSession::default() }));
    Some(User { author, access, token: None, session })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(principal: Principal) -> Option<User> {
        let request = http::Request::builder().header(USER_HEADER, "forged").extension(principal);
        let request = request.header(ACCESS_HEADER, "CAM").header(AUTHORIZATION, "Bearer secret");
        let request = request.header(NODE_HEADER, "forged").header(NODE_HEADER, "203.0.113.1");
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        Principal::forward(&mut head);
        assert!(!head.headers.contains_key(AUTHORIZATION));
        forwarded_user(&head.headers)
    }

    #[test]
    fn forwarding_replaces_the_user_that_the_client_claims() {
        let user = |name: &str| {
            let [user, node, address] = [name, "node-1", "192.0.2.7"].map(str::to_owned);
            User::new(Author { user, node, address }, UserRole::Viewer)
        };
        assert_eq!(forward(Principal::Anonymous), None);
        assert_eq!(forward(Principal::User(user("jörg"))), Some(user("jörg")));
        assert_eq!(forward(Principal::User(user("a\nb"))), Some(user("")));
    }
}
