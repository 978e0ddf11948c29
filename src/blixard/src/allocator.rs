//! The allocator of the binary.

use std::ffi::{c_int, c_long};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of `mi_option_purge_delay`. The crates for mimalloc have no constant for it.
const PURGE_DELAY: c_int = 15;

/// How long freed memory stays with the process. Without a delay, a busy leader made 16 % fewer writes.
const PURGE_DELAY_MS: c_long = 10;

/// Makes the allocator return freed memory soon. Call this before a second thread starts.
///
/// By default, mimalloc keeps it for a second. No budget counts that memory, and a flood frees a lot of it.
#[expect(unsafe_code, reason = "mimalloc has no safe interface for its options")]
pub(crate) fn return_memory_soon() {
    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }
    // SAFETY: The function checks the option's number and stores an integer. No other thread reads it yet.
    unsafe { mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS) };
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::time::Duration;

    fn resident_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        resident.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
    }

    /// This also fails if a new version of mimalloc gives the option another number.
    #[test]
    fn freed_memory_returns_to_the_system_soon() {
        super::return_memory_soon();
        let buffer = || black_box(vec![1_u8; 3 << 20]);
        // The test harness may have freed memory already. That purge still has the default delay.
        std::thread::sleep(Duration::from_millis(1_100));
        let (_first, before) = (buffer(), resident_mib());
        let buffers: Vec<_> = (0..16).map(|_| buffer()).collect();
        assert!(resident_mib() > before + 40);
        drop(buffers);
        std::thread::sleep(Duration::from_millis(100));
        // The allocator has no timer. It looks for old memory when it takes new pages.
        let _next = buffer();
        let after = resident_mib();
        assert!(after < before + 16, "the process has {after} MiB, and had {before} MiB before");
    }
}
