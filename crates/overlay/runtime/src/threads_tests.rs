#![cfg(target_os = "linux")]

use super::*;

/// Returns the niceness of a new thread after `init`.
fn niceness_after(init: fn()) -> i32 {
    let thread = std::thread::spawn(move || {
        init();
        std::fs::read_to_string("/proc/thread-self/stat").unwrap()
    });
    // It is the 17th field after the name.
    thread.join().unwrap().rsplit_once(')').unwrap().1.split_whitespace().nth(16).unwrap().parse().unwrap()
}

#[test]
fn only_background_loading_has_a_lower_priority() {
    let normal = niceness_after(|| {});
    assert_eq!(niceness_after(init_scan_thread), normal);
    assert_eq!(niceness_after(init_io_thread), normal);
    assert_eq!(niceness_after(init_load_thread), (normal + LOAD_NICENESS).min(19));
}
