//! The package on Debian systems that are booted with systemd. See [`shoal_tests::SystemLab`].

mod cluster_restore;
mod check;
mod data_directory;
mod packages;
mod shutdown;
mod unit;
