//! What the dynamic loader has loaded for this program.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// A shared object.
pub(crate) struct Library {
    /// As the loader has found it: its last name is the one that was asked for.
    pub(crate) path: PathBuf,
    /// It is the loader itself (ld.so(8)).
    pub(crate) is_loader: bool,
}

/// Those that are files; none for a program that is linked statically.
pub(crate) fn libraries() -> Vec<Library> {
    unsafe extern "C" fn add(
        object: *mut libc::dl_phdr_info,
        _: usize,
        all: *mut libc::c_void,
    ) -> libc::c_int {
        // SAFETY: the loader gives a description that is good during this call, and `all` is the list below.
        let (object, all) = unsafe { (&*object, &mut *all.cast::<Vec<Library>>()) };
        // SAFETY: a name is a C string; the vector of the kernel's is only read.
        let (name, loader) =
            unsafe { (CStr::from_ptr(object.dlpi_name), libc::getauxval(libc::AT_BASE)) };
        let path = PathBuf::from(OsStr::from_bytes(name.to_bytes()));
        if path.is_absolute() && loader != 0 {
            all.push(Library { path, is_loader: object.dlpi_addr == loader });
        }
        0
    }
    let mut all: Vec<Library> = Vec::new();
    // SAFETY: the list outlives the call, and nobody else has it.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut all).cast()) };
    all
}
