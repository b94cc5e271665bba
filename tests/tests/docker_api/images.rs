//! Images, registries and commits through the Docker CLI.
