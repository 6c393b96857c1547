//! The allocator of the programs that run a node.

/// Makes jemalloc the allocator of the program that calls this, at its top level.
///
/// Compared with the system's allocator, puts by 64 clients need about a tenth less CPU time, and
/// memory returns to the system after a load.
#[macro_export]
#[doc(hidden)]
macro_rules! allocate_with_jemalloc {
    () => {
        #[global_allocator]
        static ALLOCATOR: $crate::cli::Jemalloc = $crate::cli::Jemalloc;

        /// jemalloc's options. It returns the memory of a checkpoint before the next one needs as much
        /// again (the default is ten seconds), and threads reuse what others have freed, including the
        /// large blocks of a dropped memtable.
        #[allow(unsafe_code, reason = "jemalloc reads this symbol as a pointer to a C string")]
        #[unsafe(export_name = "_rjem_malloc_conf")]
        static MALLOC_CONF: &u8 = &concat!(
            "dirty_decay_ms:500,narenas:2,lg_extent_max_active_fit:20,tcache_max:131072",
            // Without the thread, it returns memory only while it allocates, and so none at rest.
            cfg_select! {
                all(target_os = "linux", target_env = "gnu") => ",background_thread:true\0",
                _ => "\0",
            }
        )
        .as_bytes()[0];
    };
}
