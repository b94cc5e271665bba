//! The messages of a browser's login, which the dashboard passes to a manager.

use std::time::Duration;

use shoal_proto::v1::Access;

use super::BearerToken;

/// A step of a login. The sender is not authenticated.
pub enum LoginRequest {
    /// Requests the name of the OIDC provider.
    Describe,
    /// Requests the user whom the code of a link would log in, without consuming it.
    PreviewLink(String),
    /// Starts a login at the OIDC provider.
    StartOidc {
        /// The dashboard's origin, as the browser sees it.
        origin: String,
    },
    /// Starts a session.
    LogIn {
        /// The user's credential.
        proof: LoginProof,
        /// The browser's description of itself.
        device: String,
    },
}

/// A credential that a session is started with.
pub enum LoginProof {
    /// An API token.
    Token(String),
    /// The code of a user's link.
    Link(String),
    /// The OIDC provider's response.
    Oidc(OidcCallback),
}

/// The parameters with which the OIDC provider has redirected the browser.
pub struct OidcCallback {
    /// The dashboard's origin, as the browser sees it.
    pub origin: String,
    /// The secret from [`LoginResponse::Redirect`].
    pub secret: String,
    /// The authorization code.
    pub code: String,
    /// The `state` parameter.
    pub state: String,
    /// The `iss` parameter (RFC 9207), if the provider sent it.
    pub issuer: Option<String>,
}

/// The result of a [`LoginRequest`].
pub enum LoginResponse {
    /// The ways to log in.
    Provider {
        /// The name of the OIDC provider, if one is connected.
        name: Option<String>,
        /// Whether the provider is the only way.
        is_required: bool,
    },
    /// The name and the permissions of a link's user.
    LinkUser(String, Access),
    /// The next step is at the provider.
    Redirect {
        /// The provider's login page.
        url: String,
        /// The value that the browser must keep for the callback.
        secret: String,
    },
    /// The token of the new session, and its lifetime unless use extends it.
    Session(BearerToken, Option<Duration>),
}
