//! Paths in a context that whoever builds has named: for a result, a secret, a further context.

use std::path::Path;

use rustix::fs::{OFlags, ResolveFlags};
use shoal_files::shared::{Entrance, Shared, leads_out};

/// No link of the context's leads such a path out of it: the Dockerfile, which is the same people's, would read what is
/// there, or say what is written.
///
/// # Errors
/// There is such a link on the way.
pub(super) fn check_place(context: &Path, path: &Path) -> anyhow::Result<()> {
    let open = |within: Entrance| within.open(OFlags::PATH, ResolveFlags::empty());
    let found =
        Shared::of(&[context]).entrance(path).and_then(|within| within.map(open).transpose());
    let is_astray = found.is_err_and(|error| leads_out(&error));
    anyhow::ensure!(
        !is_astray,
        "by a link {} leads out of the context; name what it leads to",
        path.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn no_link_of_the_contexts_says_where_a_result_goes() {
        let dir = tempfile::tempdir().unwrap();
        let context = dir.path().join("context");
        fs::create_dir(&context).unwrap();
        std::os::unix::fs::symlink("../host", context.join("out")).unwrap();
        let is_taken = |path: &str| check_place(&context, &context.join(path)).is_ok();
        assert_eq!(
            ["new/bin", "../host", "out", "out/bin"].map(is_taken),
            [true, true, false, false]
        );
    }
}
