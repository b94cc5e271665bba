//! Web dashboard: assets, login and the gateway from the browser to the gRPC API.
