//! `overlay-devbench`: benchmarks for the developers of Overlay.
//!
//! Each benchmark creates its own cache and nodes in a temporary directory. The nodes run the `overlay` program from
//! the directory of this executable, so build both with the same profile:
//!
//! ```sh
//! cargo build --release --workspace
//! target/release/overlay-devbench engine --dataset datasets/2020-fire
//! ```
//!
//! A workload must measure code that users can reach. To put load on a running cluster, use `overlay bench`.

// Benchmarks read the real clock and start their own threads.
#![allow(clippy::disallowed_methods)]

// The standard macros panic when stdout is a closed pipe.
macro_rules! print {
    ($($text:tt)*) => { overlay::cli::support::write_stdout(format_args!($($text)*)) };
}

macro_rules! println {
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

mod engine;
mod fairness;
mod nodes;
mod run_directory;

use std::process::ExitCode;

use clap::Parser;
use overlay_node::runtime::os;

/// The allocator of `overlay`, so that in-process workloads allocate as that program does.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmarks for the developers of Overlay
#[derive(Debug, Parser)]
#[command(name = "overlay-devbench", version)]
enum Command {
    /// Run each engine workload once and report its time and row count
    ///
    /// Creates a Parquet cache and starts six nodes on loopback in a temporary directory. With --json, the Parquet
    /// files are kept for inspection until the next run. Use benches/peers.py to compare with other engines.
    Engine(engine::BenchEngineArgs),
    /// Measure the effect of Unix sockets and the host cache
    Host(engine::host::BenchHostArgs),
    /// Measure fairness, overload, slow clients and cancellation, and compare with first come, first served
    ///
    /// Takes about seven minutes. Generates data and starts nodes in a temporary directory. This process generates the
    /// load, on two threads per sender; its CPU usage is printed below the table.
    ///
    /// JSON keys, repeated under fifo and six:
    ///   equal_10x, equal_100x  One of two equal teams offers 10 or 100 times its share. jain_1s and min_max_share
    ///                          compare each second's service with max-min fairness; victim_* describe the other team.
    ///   grouping               The same, with one team grouping all rows and the other running point queries.
    ///   weights                Teams weighted 1:2:4: max_share_error.
    ///   protocols              Two teams saturate the node, one over the native protocol and one over own, http or
    ///                          flight_sql: jain_1s, min_max_share, and received_ratio for the whole run.
    ///   overload               goodput_ratio_5x, refuse_p99_ms, recovery_s.
    ///   slow_reader            others_p99_ratio, rss_bytes_max.
    ///   strangers              Latency during 1,000 idle connections, unread HTTP responses or 10,000 malformed
    ///                          requests: idle_p99_ratio and similar keys.
    ///   costly_sql             Latency during SQL that never finishes: others_scan_p99_ms, others_p99_ms, others_lost.
    ///   conservation           goodput_ratio_fifo.
    ///   cancel                 freed_p99_ms.
    #[command(verbatim_doc_comment)]
    Fairness(fairness::FairnessArgs),
}

fn main() -> ExitCode {
    os::disable_huge_pages();
    let result = match Command::parse() {
        Command::Engine(arguments) => engine::run(&arguments),
        Command::Host(arguments) => engine::host::run(&arguments),
        Command::Fairness(arguments) => fairness::run(&arguments),
    };
    let exit = result.unwrap_or_else(|error| {
        error.print();
        error.exit
    });
    exit.into()
}
