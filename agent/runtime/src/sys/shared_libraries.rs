//! Lists the shared objects that the dynamic loader has loaded into this process.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// A shared object.
pub(crate) struct Library {
    /// Path at which the loader found the object. Its file name is the name that was requested.
    pub(crate) path: PathBuf,
    /// Whether this is the dynamic loader itself (ld.so(8)).
    pub(crate) is_loader: bool,
}

/// Returns the loaded shared objects that are backed by files. Empty for a static binary.
pub(crate) fn libraries() -> Vec<Library> {
    unsafe extern "C" fn add(
        object: *mut libc::dl_phdr_info,
        _: usize,
        all: *mut libc::c_void,
    ) -> libc::c_int {
        // SAFETY: `object` is valid for the duration of the callback, and `all` points to the `Vec`
        // below.
        let (object, all) = unsafe { (&*object, &mut *all.cast::<Vec<Library>>()) };
        // SAFETY: `dlpi_name` is a C string, and `getauxval` only reads the auxiliary vector.
        let (name, loader) =
            unsafe { (CStr::from_ptr(object.dlpi_name), libc::getauxval(libc::AT_BASE)) };
        let path = PathBuf::from(OsStr::from_bytes(name.to_bytes()));
        if path.is_absolute() && loader != 0 {
            all.push(Library { path, is_loader: object.dlpi_addr == loader });
        }
        0
    }
    let mut all: Vec<Library> = Vec::new();
    // SAFETY: the `Vec` outlives the call and is not aliased.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut all).cast()) };
    all
}
