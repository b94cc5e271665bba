//! Access control: peers on the node port, roles, and the limits of a deployer.

mod built_images;
pub(crate) mod deployer;
mod grants;
mod hostile_worker;
mod laptop;
mod list_limits;
mod narrowing;
mod node_port;
mod roles;
mod untrusted_projects;
