//! The package on Debian systems that are booted with systemd. See [`shoal_tests::SystemLab`].

mod check;
mod cluster_restore;
mod data_directory;
mod firewalls;
mod packages;
mod shutdown;
mod unit;
