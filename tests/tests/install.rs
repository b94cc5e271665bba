//! Packages, the install script, the supported platforms and the tutorial.

mod other_platforms;
mod packages;
mod script;
mod static_client;
mod tutorial;
mod unit;
