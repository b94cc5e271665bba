//! Schema of `x-shoal-ingress`.

use super::{Attribute, Kind, MergeKey, OPTIONS, STRINGS, attr, print_if_set, required};
use crate::short_syntax;

pub(super) const ROUTES: Kind = Kind::Short(
    short_syntax::routes,
    &Kind::List(&Kind::Record(ROUTE), MergeKey::By(short_syntax::route_key)),
);

const FORWARD_AUTH: &[Attribute] = &[
    print_if_set("backend_tls", BACKEND_TLS),
    attr("headers", STRINGS),
    attr("sign_in", Kind::Text),
    print_if_set("timeout", Kind::Duration),
    required("url", Kind::Content),
];

const RATE_LIMIT: &[Attribute] = &[
    print_if_set("burst", Kind::Count),
    print_if_set("period", Kind::Duration),
    required("requests", Kind::Count),
];

const BACKEND_TLS: Kind = Kind::Short(
    short_syntax::backend_tls,
    &Kind::Either(&Kind::Bool, &Kind::Record(BACKEND_TLS_SETTINGS)),
);

const BACKEND_TLS_SETTINGS: &[Attribute] = &[
    print_if_set("ca_config", Kind::Content),
    print_if_set("ca_secret", Kind::Content),
    attr("server_name", Kind::Text),
    print_if_set("verify", Kind::Bool),
];

const ROUTE: &[Attribute] = &[
    attr("access_log", Kind::Bool),
    attr("allow", STRINGS),
    print_if_set("backend_tls", BACKEND_TLS),
    // An empty name, as from an unset variable, must not turn authentication off.
    print_if_set("basic_auth", Kind::Content),
    attr("compress", Kind::Bool),
    print_if_set("drain_timeout", Kind::Duration),
    print_if_set("forward_auth", Kind::Record(FORWARD_AUTH)),
    attr("headers", OPTIONS),
    print_if_set("hold_timeout", Kind::Duration),
    required("host", Kind::Text),
    attr("http2", Kind::Bool),
    print_if_set("idle_timeout", Kind::Duration),
    print_if_set("max_body", Kind::Bytes),
    attr("path", Kind::Text),
    attr("port", Kind::Count),
    print_if_set("rate_limit", Kind::Short(short_syntax::rate_limit, &Kind::Record(RATE_LIMIT))),
    attr("redirect", Kind::Text),
    attr("redirect_status", Kind::Count),
    print_if_set("response_timeout", Kind::Duration),
    attr("sticky_cookie", Kind::Text),
    attr("strip_prefix", Kind::Bool),
    attr("tls", Kind::Either(&Kind::Text, &Kind::Record(TLS))),
];

const TLS: &[Attribute] = &[attr("key_secret", Kind::Text), required("secret", Kind::Text)];
