//! The PostgreSQL images of the tests, and the Compose service that runs each.

use crate::{Agent, images_missing, test_artifact};

/// An image, with the major version of PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Image {
    /// `postgres` of examples/images/pack.sh, which has no pgbench.
    Debian,
    /// The stand-in for the official image, from examples/images/pack-postgres.sh.
    Official(u32),
    /// The stand-in for Bitnami's image, from the same script.
    Bitnami(u32),
}

impl Image {
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Debian => "postgres".to_owned(),
            Self::Official(version) => format!("official-{version}"),
            Self::Bitnami(version) => format!("bitnami-{version}"),
        }
    }

    /// Returns whether a test must be skipped because the image has not been built.
    #[must_use]
    pub fn is_missing(self) -> bool {
        images_missing([self.name().as_str()])
    }

    /// Returns the mount point of the volume.
    #[must_use]
    pub fn volume(self) -> &'static str {
        match self {
            Self::Official(..18) => "/var/lib/postgresql/data",
            Self::Official(_) | Self::Debian => "/var/lib/postgresql",
            Self::Bitnami(_) => "/bitnami/postgresql",
        }
    }

    /// Returns the data directory, relative to the volume.
    #[must_use]
    pub fn data(self) -> String {
        match self {
            Self::Official(..18) => ".".to_owned(),
            Self::Official(version) => format!("{version}/docker"),
            Self::Debian | Self::Bitnami(_) => "data".to_owned(),
        }
    }

    /// Imports the image with the configuration of its original.
    pub fn import(self, agent: &Agent) {
        let instructions = match self {
            Self::Debian => return agent.import_packed("postgres"),
            Self::Official(version) => [
                format!("ENV PATH=/usr/local/bin:/bin:/usr/lib/postgresql/{version}/bin"),
                format!("ENV PGDATA={}/{}", self.volume(), self.data()).replace("/.", ""),
                "STOPSIGNAL SIGINT".to_owned(),
                r#"CMD ["postgres"]"#.to_owned(),
            ],
            Self::Bitnami(_) => [
                "ENV PATH=/opt/bitnami/postgresql/bin:/bin",
                "ENV NSS_WRAPPER_LIB=/opt/bitnami/common/lib/libnss_wrapper.so",
                "USER 1001",
                r#"CMD ["run"]"#,
            ]
            .map(str::to_owned),
        };

        let volume = format!("VOLUME {}", self.volume());
        let mut options = vec!["--entrypoint", r#"["/start"]"#, "--change", &volume];
        options.extend(instructions.iter().flat_map(|instruction| ["--change", instruction]));
        agent.import(&self.name(), &options, || test_artifact(&format!("{}.tar", self.name())));
    }

    /// Returns a Compose service with the volume `data`, and with further arguments for the server.
    /// The server records the time of each commit, and clients in its container need no options.
    #[must_use]
    pub fn service(self, arguments: &str) -> String {
        let arguments = format!("-c track_commit_timestamp=on {arguments}");
        let (keys, variable) = match self {
            Self::Debian => (
                format!("user: postgres, stop_signal: SIGINT, command: \"{arguments}\","),
                String::new(),
            ),
            Self::Official(_) => (format!("command: \"{arguments}\","), String::new()),
            Self::Bitnami(_) => {
                (String::new(), format!(", POSTGRESQL_EXTRA_FLAGS: \"{arguments}\""))
            }
        };
        format!(
            "{{image: {}, {keys} volumes: ['data:{}'], \
             environment: {{POSTGRES_PASSWORD: db, PGUSER: postgres, PGHOST: /tmp{variable}}}, \
             healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 10s, retries: 10, \
             start_period: 2m, start_interval: 500ms}}}}",
            self.name(),
            self.volume(),
        )
    }
}
