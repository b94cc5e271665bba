//! Fuzz tests for the manifest, config and reference parsers (see `shoal_fuzz`).

use std::path::Path;

use shoal_fuzz::{Random, Target, fuzz};

use crate::oci::manifest;
use crate::{Digest, Platform, Reference};

/// Memory limit in bytes, enough for the document and 100,000 parsed values.
const MEMORY: usize = 48 << 20;

const WORDS: &[&[u8]] = &[
    b"{",
    b"}",
    b"[",
    b"]",
    b",",
    b"\"",
    b":",
    b"null",
    b"-1",
    b"1e999",
    b"18446744073709551616",
    b"\"mediaType\":\"application/vnd.oci.image.index.v1+json\",",
    b"\"manifests\":[],",
    b"\"layers\":[],",
    b"\"config\":{},",
    b"\\u0000",
    b"\xff",
    b"..",
    b"/",
    b"@sha256:",
    b"localhost:5000/",
    b"[::1]:",
];

fn target(test: shoal_fuzz::Test, corpus: &str) -> Target {
    Target {
        test,
        corpus: Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(corpus),
        memory: MEMORY,
        words: WORDS,
        block: 1,
        generate: |random: &mut Random| {
            (0..random.below(20)).flat_map(|_| random.pick(WORDS).to_vec()).collect()
        },
        fixup: |_| (),
    }
}

#[test]
fn fuzz_documents() {
    fuzz(&target(shoal_fuzz::test!(), "documents"), |bytes| {
        let document = manifest::read(None, bytes).map(|document| match document {
            manifest::Document::Index(index) => format!("{:?}", index.choose(&Platform::host())),
            manifest::Document::Manifest(manifest) => format!("{} layers", manifest.layers.len()),
        });
        let config = manifest::read_config(bytes).map(|(config, _)| {
            manifest::platform_of(&config).map(|platform| Platform::host().rank(&platform))
        });
        format!("{document:?} {config:?} {}", manifest::read_health_check(bytes).is_some())
    });
}

/// Accepted names must round-trip and must not allow path traversal.
#[test]
fn fuzz_names() {
    fuzz(&target(shoal_fuzz::test!(), "names"), |bytes| {
        let Ok(text) = std::str::from_utf8(bytes) else { return "no text".to_owned() };
        if let Ok(digest) = text.parse::<Digest>() {
            assert!(digest.hex().bytes().all(|b| b.is_ascii_hexdigit()));
        }
        let platform = text.parse::<Platform>().map(|platform| {
            assert_eq!(platform.to_string().parse(), Ok(platform));
        });
        let name = text.parse::<Reference>().map(|name| {
            assert_eq!(name.to_string().parse(), Ok(name.clone()));
            assert_eq!(name.familiar().parse(), Ok(name.clone()));
            assert!(name.repository().split('/').all(|part| !matches!(part, "" | "." | "..")));
            (name.tag().is_some(), name.digest().is_some())
        });
        format!("{platform:?} {name:?}")
    });
}
