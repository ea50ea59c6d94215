//! The `overlay` executable; see [`overlay::cli`].

/// Scans allocate and free megabytes per query. The system allocator returns that memory to the OS, and the page faults
/// in the next query cost more than copying the data.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    overlay::cli::run()
}
