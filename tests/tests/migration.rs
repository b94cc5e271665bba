//! Moving a Compose project from Docker with `ctl migrate`.

mod command;
mod cutover;
mod postgres;
