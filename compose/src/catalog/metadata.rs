//! Reads the description of a template from its `meta.json`.

use serde_json::Value as Json;
use shoal_proto::v1::{TemplateEntry, TemplateLink};

/// Maximum length in characters of a text that is shown to the user.
const MAX_TEXT_LEN: usize = 500;
/// Maximum length in characters of a title, a version or a tag.
const MAX_LABEL_LEN: usize = 60;
const MAX_TAGS: usize = 12;
const LINK_KINDS: [&str; 3] = ["website", "docs", "github"];

/// Copies the valid fields of the JSON document `text` to `entry`.
pub(super) fn fill(entry: &mut TemplateEntry, text: &str) {
    let meta: Json = serde_json::from_str(text).unwrap_or_default();

    let title = label(&meta["name"]);
    if !title.is_empty() {
        entry.title = title;
    }
    entry.version = label(&meta["version"]);
    entry.description = plain_text(meta["description"].as_str().unwrap_or_default());

    let tags = meta["tags"].as_array().into_iter().flatten().take(MAX_TAGS);
    entry.tags = tags.map(|tag| label(tag).to_lowercase()).filter(|tag| !tag.is_empty()).collect();

    for kind in LINK_KINDS {
        if let Some(url) = meta["links"][kind].as_str().filter(|url| is_web_url(url)) {
            entry.links.push(TemplateLink { kind: kind.to_owned(), url: url.to_owned() });
        }
    }
}

fn label(value: &Json) -> String {
    plain_text(value.as_str().unwrap_or_default()).chars().take(MAX_LABEL_LEN).collect()
}

fn is_web_url(url: &str) -> bool {
    let has_scheme = url.starts_with("https://") || url.starts_with("http://");
    has_scheme && url.len() <= MAX_TEXT_LEN && url.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns the SPDX identifier of a license's text, or an empty string if it is not recognized.
pub(super) fn license(text: &str) -> &'static str {
    let text = text.trim_start();
    if text.starts_with("MIT License") {
        "MIT"
    } else if text.starts_with("Apache License") && text.contains("Version 2.0") {
        "Apache-2.0"
    } else {
        ""
    }
}

/// Returns `text` as one line of limited length, without characters that control a terminal or the
/// direction of text (Unicode Standard Annex #9).
pub(super) fn plain_text(text: &str) -> String {
    let is_separator = |letter: char| {
        letter.is_control()
            || letter.is_whitespace()
            || matches!(letter, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    words.join(" ").chars().take(MAX_TEXT_LEN).collect()
}
