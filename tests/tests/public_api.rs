//! The public API: remote access, roles, watches and deploys from source.
