//! The authenticated sender of a request, and the headers that carry it between nodes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use http::header::{AUTHORIZATION, COOKIE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use prost::Message as _;
use shoal_proto::TokenId;
use shoal_proto::v1::{Access, Author, UserRole};

use crate::identity::NodeIdentity;

const USER_HEADER: &str = "shoal-user";
const NODE_HEADER: &str = "shoal-node";
const ACCESS_HEADER: &str = "shoal-access";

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
}

impl User {
    /// Creates a user that has `role` without presenting a token.
    #[must_use]
    pub fn new(author: Author, role: UserRole) -> Self {
        Self { author, access: Access { role: role.into(), ..Access::default() }, token: None }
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
        let (author, access) = (&user.author, BASE64.encode(user.access.encode_to_vec()));
        for (name, value) in
            [(USER_HEADER, &author.user), (NODE_HEADER, &author.node), (ACCESS_HEADER, &access)]
        {
            // A name with control characters is sent empty. Without the headers, the request would
            // pass as the manager's own.
            let value = HeaderValue::from_bytes(value.as_bytes());
            head.headers.insert(name, value.unwrap_or(HeaderValue::from_static("")));
        }
    }
}

/// Returns the user that the headers claim. The caller must check that the sender is a manager.
pub(super) fn forwarded_user(headers: &HeaderMap) -> Option<User> {
    let text = |name| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).into_owned());
    let author = Author { user: text(USER_HEADER)?, node: text(NODE_HEADER).unwrap_or_default() };
    // Missing or malformed permissions allow nothing.
    let access = text(ACCESS_HEADER).and_then(|text| BASE64.decode(text).ok()).unwrap_or_default();
    Some(User { author, access: Access::decode(&*access).unwrap_or_default(), token: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(principal: Principal) -> Option<User> {
        let request = http::Request::builder().header(USER_HEADER, "forged").extension(principal);
        let request = request.header(ACCESS_HEADER, "CAM").header(AUTHORIZATION, "Bearer secret");
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        Principal::forward(&mut head);
        assert!(!head.headers.contains_key(AUTHORIZATION));
        forwarded_user(&head.headers)
    }

    #[test]
    fn forwarding_replaces_the_user_that_the_client_claims() {
        let user = |name: &str| {
            User::new(Author { user: name.to_owned(), node: "node-1".to_owned() }, UserRole::Viewer)
        };
        assert_eq!(forward(Principal::Anonymous), None);
        assert_eq!(forward(Principal::User(user("jörg"))), Some(user("jörg")));
        assert_eq!(forward(Principal::User(user("a\nb"))), Some(user("")));
    }
}
