//! The page: one document with its style and script, and the policy that permits nothing else.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HeaderMap, HeaderValue};
use ring::digest::{SHA256, digest};

use super::answers::{self, Answer};

const STYLE: &str = include_str!("page/style.css");

const SCRIPT: &str = concat!(
    "\"use strict\";\n",
    include_str!("page/dom.js"),
    include_str!("page/session.js"),
    include_str!("page/state.js"),
    include_str!("page/actions.js"),
    include_str!("page/vms.js"),
    include_str!("page/detail.js"),
    include_str!("page/terminal.js"),
    include_str!("page/output.js"),
    include_str!("page/hosts.js"),
    include_str!("page/events.js"),
    include_str!("page/main.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    include_str!("page/page.html").replacen("/*STYLE*/", STYLE, 1).replacen("/*SCRIPT*/", SCRIPT, 1)
});

/// With Trusted Types and no policy for them, the browser refuses to turn any text into markup.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let [script, style] = [SCRIPT, STYLE].map(|text| STANDARD.encode(digest(&SHA256, text.as_bytes())));
    format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    )
});

pub(super) fn answer() -> Answer {
    answers::typed("text/html; charset=utf-8", Full::new(Bytes::from_static(PAGE.as_bytes())))
}

/// Adds the headers of every answer. There is no HSTS, because it would apply to the ports of guests too.
pub(super) fn protect(headers: &mut HeaderMap) {
    for (name, value) in [
        ("content-security-policy", POLICY.as_str()),
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("origin-agent-cluster", "?1"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}
