//! Extractors for query strings and request bodies.

mod document;
mod query;
mod upload;

pub(crate) use self::document::Document;
pub(crate) use self::query::{Query, filter_values, until_filter};
pub(crate) use self::upload::upload;
