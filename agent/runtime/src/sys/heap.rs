//! Settings of the glibc allocator (mallopt(3)). Other C libraries need none.

/// Limits the freed memory that the allocator retains. Call this before starting any thread.
///
/// By default, glibc creates eight arenas per CPU and lets the free space at the end of each grow to
/// 64 MiB, which [`trim_heap`] cannot release.
pub fn configure_heap() {
    #[cfg(target_env = "gnu")]
    {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        for (parameter, value) in [
            (libc::M_ARENA_MAX, libc::c_int::try_from(cpus).unwrap_or(1)),
            // Both exceed the buffers of image and volume transfers, so that those are reused.
            (libc::M_MMAP_THRESHOLD, 2 << 20),
            (libc::M_TRIM_THRESHOLD, 4 << 20),
        ] {
            // SAFETY: plain call into the allocator.
            unsafe { libc::mallopt(parameter, value) };
        }
    }
}

/// Returns freed heap memory to the system.
pub fn trim_heap() {
    // SAFETY: plain call into the allocator.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
