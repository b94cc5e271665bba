//! Limits that keep one client from exhausting a server's memory, CPU time or connections.

pub mod concurrency;
pub mod decode;
pub mod lists;
pub mod preauth;
pub mod quota;
pub mod schema;
