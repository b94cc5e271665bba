//! Limits that keep one client from exhausting a server's memory or connections.

pub mod concurrency;
pub mod decode;
pub mod preauth;
pub mod quota;
pub mod schema;
