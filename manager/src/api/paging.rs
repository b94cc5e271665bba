//! Splits listings into pages.
//!
//! A page token encodes the sort key of the last item, so it is valid on any manager and never
//! expires. An object that exists throughout a listing is returned exactly once.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;
use shoal_proto::StatusExt;
use tonic::Status;

/// Maximum size of a page in bytes. gRPC clients accept 4 MiB by default.
const MAX_PAGE_BYTES: usize = 3 << 20;
const TOKEN_PREFIX: &str = "after-";

/// The requested part of a listing.
pub(super) struct Page {
    max_items: usize,
    /// The sort key of the previous page's last item. Empty for the first page.
    pub(super) after: String,
}

impl Page {
    pub(super) fn parse(size: u32, token: &str) -> Result<Self, Status> {
        let decode = || {
            String::from_utf8(URL_SAFE_NO_PAD.decode(token.strip_prefix(TOKEN_PREFIX)?).ok()?).ok()
        };
        let after = if token.is_empty() { Some(String::new()) } else { decode() };
        let after = after.ok_or_else(|| {
            Status::invalid_argument("invalid page token: use the previous page's next_page_token")
                .with_field("page_token")
        })?;
        Ok(Self { max_items: if size == 0 { usize::MAX } else { size as usize }, after })
    }

    /// Returns the page's items and the next page token. `objects` must be ordered by their unique
    /// keys; see [`sorted`].
    pub(super) fn fill<T, M: Message>(
        &self,
        objects: impl Iterator<Item = (String, T)>,
        view: impl Fn(T) -> M,
    ) -> (Vec<M>, String) {
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut last = String::new();
        for (key, object) in objects.filter(|(key, _)| *key > self.after) {
            let item = view(object);
            bytes += item.encoded_len();
            // A page has at least one item, however large it is.
            let is_too_large = bytes > MAX_PAGE_BYTES && !items.is_empty();
            if items.len() == self.max_items || is_too_large {
                return (items, format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(last)));
            }
            items.push(item);
            last = key;
        }
        (items, String::new())
    }
}

/// Sorts objects by their keys.
pub(super) fn sorted<T>(
    objects: impl Iterator<Item = (String, T)>,
) -> std::vec::IntoIter<(String, T)> {
    let mut objects: Vec<_> = objects.collect();
    objects.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    objects.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(size: u32, token: &str, names: &str, item_bytes: usize) -> (String, String) {
        let objects = sorted(names.chars().map(|name| (name.to_string(), name)));
        let view = |name: char| name.to_string().repeat(item_bytes);
        let (items, next) = Page::parse(size, token).unwrap().fill(objects, view);
        (items.iter().map(|item| &item[..1]).collect(), next)
    }

    #[test]
    fn next_page_is_unaffected_by_removed_items() {
        let (first, token) = page(2, "", "dcba", 1);
        assert_eq!(first, "ab");
        assert_eq!(page(2, &token, "dc", 1), ("cd".to_owned(), String::new()));
    }

    #[test]
    fn page_is_limited_in_bytes_but_never_empty() {
        assert_eq!(page(0, "", "abcd", 1 << 20).0, "ab");
        assert_eq!(page(9, "", "abcd", 4 << 20).0, "a");
    }
}
