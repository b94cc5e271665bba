//! The Docker Engine API, translated to Shoal's gRPC API.
