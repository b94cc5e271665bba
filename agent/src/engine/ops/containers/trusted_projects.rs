//! The folders whose compose files the operator takes for his own (docs/decisions/0035).

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use shoal_files::writable_dirs::Written;
use shoal_proto::v1::TrustProjectsRequest;

use crate::engine::node::Node;
use crate::engine::ops::OpError;

/// Waits for the disk.
pub(super) fn trust(node: &Node, request: TrustProjectsRequest) -> Result<(), OpError> {
    if request.folders.iter().any(|folder| !folder.starts_with(b"/") || folder.contains(&0)) {
        return Err(OpError::Invalid("a project's folder is no absolute path".to_owned()));
    }
    let projects: BTreeSet<PathBuf> =
        request.folders.into_iter().map(|folder| OsString::from_vec(folder).into()).collect();
    let done = match request.revoke {
        true => node.written.revoke(&projects),
        false => node.written.add(&Written { projects, ..Written::default() }),
    };
    done.map_err(|error| OpError::Failed(format!("can't write the list of projects: {error}")))
}
