//! Registry authentication: challenges (RFC 9110, section 11.6.1) and Docker's token protocol
//! (distribution, docs/spec/auth/token.md).

use std::time::Duration;

use serde::Deserialize;

/// The lifetime of a token whose server states none (distribution, docs/spec/auth/token.md).
const DEFAULT_TOKEN_LIFETIME: Duration = Duration::from_secs(60);
/// The longest lifetime that a token server may state.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// The characters between schemes and parameters in a `WWW-Authenticate` header.
const SEPARATORS: [char; 3] = [' ', ',', '\t'];

/// An authentication challenge from a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    Bearer { server: TokenServer, scopes: Vec<String> },
}

/// The token server that a Bearer challenge names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TokenServer {
    /// The URL of the token endpoint.
    pub(super) realm: String,
    /// The name by which the token server knows the registry.
    pub(super) service: Option<String>,
}

/// The `Authorization` header of a request.
#[derive(Clone, Default)]
pub(super) enum Authorization {
    #[default]
    None,
    Basic {
        username: String,
        password: String,
    },
    Bearer(String),
}

impl Authorization {
    pub(super) fn add_to(&self, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
        match self {
            Self::None => request,
            Self::Basic { username, password } => request.basic_auth(username, Some(password)),
            Self::Bearer(token) => request.bearer_auth(token),
        }
    }
}

/// A bearer token.
pub(super) struct Token {
    pub(super) value: String,
    pub(super) lifetime: Duration,
}

/// A token server's response. Servers set either or both of the token fields.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    /// The lifetime in seconds. A value of another type does not invalidate the token.
    #[serde(default)]
    expires_in: serde_json::Value,
}

impl Token {
    /// Parses a token server's response. Returns `None` if it contains no token.
    pub(super) fn parse(body: &[u8]) -> Option<Self> {
        let response: TokenResponse = serde_json::from_slice(body).ok()?;
        let mut values = response.access_token.into_iter().chain(response.token);
        let value = values.find(|value| !value.is_empty())?;

        let seconds = response.expires_in.as_u64().filter(|seconds| *seconds > 0);
        let lifetime = seconds.map_or(DEFAULT_TOKEN_LIFETIME, Duration::from_secs);
        Some(Self { value, lifetime: lifetime.min(MAX_TOKEN_LIFETIME) })
    }
}

/// Returns the sets of scopes to request after a challenge, in the order in which to try them.
///
/// Neither side's scopes are always right. A challenge may name a placeholder, and a gateway may
/// know the repository by another name than the client does. Some token servers refuse a whole
/// request because of one scope, so both sides are also tried alone.
pub(super) fn scope_candidates(
    client_scopes: &[String],
    challenged: &[String],
) -> Vec<Vec<String>> {
    let is_new = |scope: &&String| !client_scopes.iter().any(|known| covers(known, scope));
    let new: Vec<String> = challenged.iter().filter(is_new).cloned().collect();
    if new.is_empty() {
        return vec![client_scopes.to_vec()];
    }

    // Some token servers read only the first scope.
    vec![[new.as_slice(), client_scopes].concat(), challenged.to_vec(), client_scopes.to_vec()]
}

/// Returns whether `scope` includes all of `other`. Both have the form `TYPE:NAME:ACTION,...`.
fn covers(scope: &str, other: &str) -> bool {
    let (Some((resource, actions)), Some((other_resource, other_actions))) =
        (scope.rsplit_once(':'), other.rsplit_once(':'))
    else {
        return false;
    };
    let is_included = |wanted: &str| actions.split(',').any(|action| action == wanted);
    resource == other_resource && other_actions.split(',').all(is_included)
}

/// Parses `WWW-Authenticate` headers, preferring a Bearer challenge over Basic.
pub(super) fn challenge<'a>(headers: impl Iterator<Item = &'a str>) -> Option<Challenge> {
    let mut basic = None;
    for offered in headers.flat_map(split_challenges) {
        if offered.scheme.eq_ignore_ascii_case("basic") {
            basic = Some(Challenge::Basic);
        } else if offered.scheme.eq_ignore_ascii_case("bearer")
            && let Some(realm) = offered.parameter("realm")
        {
            let service = offered.parameter("service").map(str::to_owned);
            let server = TokenServer { realm: realm.to_owned(), service };
            let scopes = offered.parameter("scope").unwrap_or_default().split_whitespace();
            return Some(Challenge::Bearer { server, scopes: scopes.map(str::to_owned).collect() });
        }
    }
    basic
}

/// A challenge of any scheme.
struct RawChallenge<'a> {
    scheme: &'a str,
    parameters: Vec<(&'a str, String)>,
}

impl RawChallenge<'_> {
    fn parameter(&self, name: &str) -> Option<&str> {
        let found = self.parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }
}

/// Splits a header into its challenges. A word is a parameter's key if `=` follows it, and
/// otherwise the scheme of the next challenge.
fn split_challenges(header: &str) -> Vec<RawChallenge<'_>> {
    let mut challenges: Vec<RawChallenge<'_>> = Vec::new();
    let mut rest = header.trim_start_matches(SEPARATORS);
    while !rest.is_empty() {
        let end = rest.find([' ', ',', '\t', '=']).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);

        if let Some(text) = after.trim_start().strip_prefix('=') {
            let (value, after) = parameter_value(text.trim_start());
            if let Some(challenge) = challenges.last_mut() {
                challenge.parameters.push((word, value));
            }
            rest = after;
        } else {
            challenges.push(RawChallenge { scheme: word, parameters: Vec::new() });
            rest = after;
        }
        rest = rest.trim_start_matches(SEPARATORS);
    }
    challenges
}

/// Parses a plain or quoted value, with backslash escapes inside quotes. Returns the value and the
/// text after it.
fn parameter_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_once(',').unwrap_or((text, ""));
        return (value.trim().to_owned(), rest);
    };

    let mut value = String::new();
    let mut characters = quoted.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => break,
            '\\' => value.extend(characters.next()),
            other => value.push(other),
        }
    }
    (value, characters.as_str())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn strings(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    fn bearer(realm: &str, service: Option<&str>, scopes: &str) -> Challenge {
        let server = TokenServer { realm: realm.to_owned(), service: service.map(str::to_owned) };
        Challenge::Bearer { server, scopes: strings(scopes) }
    }

    #[test]
    fn parses_real_registry_challenges() {
        let cases: [(&[&str], Option<Challenge>); 8] = [
            (
                &[r#"Bearer realm="https://a/t",service="s",scope="r:a:pull,push r:b:pull""#],
                Some(bearer("https://a/t", Some("s"), "r:a:pull,push r:b:pull")),
            ),
            (
                &[r#"Bearer realm="https://a/t",service=gcr.io"#],
                Some(bearer("https://a/t", Some("gcr.io"), "")),
            ),
            (
                &["Basic realm=x", "bearer realm=http://a/t , service = \"s\""],
                Some(bearer("http://a/t", Some("s"), "")),
            ),
            (&[r#"Basic realm="x", Bearer realm="t""#], Some(bearer("t", None, ""))),
            (&[r#"Bearer realm="t", Basic realm="x",service=y"#], Some(bearer("t", None, ""))),
            (&[r#"Basic realm="a \", Bearer realm=b""#], Some(Challenge::Basic)),
            (&["Negotiate, BASIC"], Some(Challenge::Basic)),
            (&["Negotiate", "Bearer service=x", ""], None),
        ];
        for (headers, expected) in cases {
            assert_eq!(challenge(headers.iter().copied()), expected, "{headers:?}");
        }
    }

    #[test]
    fn parses_token_responses() {
        for (body, expected) in [
            (r#"{"token": "a"}"#, Some(("a", 60))),
            (r#"{"token": "", "access_token": "b", "expires_in": 300}"#, Some(("b", 300))),
            (r#"{"token": "a", "access_token": null, "expires_in": "x"}"#, Some(("a", 60))),
            (r#"{"token": "a", "expires_in": 18446744073709551615}"#, Some(("a", 86_400))),
            (r#"{"token": ""}"#, None),
            ("<html>", None),
        ] {
            let token = Token::parse(body.as_bytes());
            let found = token.as_ref().map(|token| (&*token.value, token.lifetime.as_secs()));
            assert_eq!(found, expected, "{body}");
        }
    }

    #[test]
    fn challenge_never_narrows_the_scope() {
        let own = strings("r:a:pull,push");
        for covered in ["", "r:a:pull", "r:a:push,pull"] {
            assert_eq!(scope_candidates(&own, &strings(covered)), vec![own.clone()], "{covered}");
        }

        let expected = ["r:b:pull r:a:pull,push", "r:b:pull", "r:a:pull,push"].map(strings);
        assert_eq!(scope_candidates(&own, &strings("r:b:pull")), expected);
    }

    proptest! {
        #[test]
        fn arbitrary_header_does_not_panic(text in "(Bearer )?[ -~]{0,60}") {
            let _ = challenge([text.as_str()].into_iter());
        }
    }
}
