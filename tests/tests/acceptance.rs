//! Long scenarios with real third-party software. `make acceptance` runs them, so each is marked
//! `#[ignore = "make acceptance"]`.

mod gateways;
mod platforms;
mod peer_crash;
mod registry_throttling;
