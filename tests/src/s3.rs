//! An S3 server on a host of its own. Needs rclone 1.65 or later.

use std::fs;
use std::path::Path;

use crate::{BackgroundProcess, Host, until};

/// A server with one empty bucket, which is deleted on drop.
pub struct S3Server {
    _process: BackgroundProcess,
    pub host: Host,
    dir: tempfile::TempDir,
}

impl S3Server {
    /// The variables that the server accepts.
    pub const CREDENTIALS: [(&str, &str); 2] =
        [("AWS_ACCESS_KEY_ID", "key-id"), ("AWS_SECRET_ACCESS_KEY", "key-value")];

    /// Starts the server and waits until it listens.
    #[must_use]
    pub fn start(host: Host) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("backups")).unwrap();
        let (key, root) = ("--auth-key=key-id,key-value", dir.path().to_str().unwrap());
        let process = host.start("rclone", &["serve", "s3", "--addr=:9000", key, root]);
        until("rclone listens", || host.run("ss", &["-ltn"]), |all| all.contains(":9000"));
        Self { _process: process, host, dir }
    }

    /// Returns [`Self::CREDENTIALS`] as the contents of a credentials file.
    #[must_use]
    pub fn credentials_file() -> String {
        Self::CREDENTIALS.map(|(name, value)| format!("{name}={value}\n")).concat()
    }

    /// Returns the bucket as the location of a backup repository.
    #[must_use]
    pub fn repository(&self) -> String {
        format!("s3:http://{}:9000/backups", self.host.address())
    }

    /// Returns the directory in which each object is a file.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}
