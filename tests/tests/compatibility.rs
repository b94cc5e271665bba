//! Files and commands that work with Docker and Compose give the same results here.

pub(crate) mod compose_platforms;
mod docker;
mod docker_scripts;
mod mounts;
mod real_world_compose;
mod semantics;
mod upstream_issues;
