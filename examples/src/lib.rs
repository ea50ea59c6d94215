//! Scores a strategy against the built-in ones in seeded simulations. See `docs/teach/strategies.md`.
//!
//! Each file in `src/bin/` defines one strategy and passes it to [`run`], with the `score` function of [`forwarding`],
//! [`chunking`] or [`fairness`]. That function checks the strategy's contract, and then runs every strategy on the same
//! queries. The times follow from the cost model that each module states. They do not predict a real cluster's times.
//!
//! # Example
//!
//! ```
//! use overlay_scheduler::chunking::by_name;
//!
//! let tables = overlay_examples::chunking::score(|| by_name("fixed").unwrap(), 1).unwrap();
//! let chunks = |strategy| tables[1].value(strategy, "chunks/query").unwrap();
//! assert!(chunks("adaptive") < chunks("fixed"));
//! ```

pub mod chunking;
pub mod fairness;
pub mod forwarding;
mod table;

use std::process::ExitCode;

pub use table::Table;

/// Creates a strategy.
pub type Make<Strategy> = fn() -> Box<Strategy>;

/// One table per workload, or the rule of the contract that the strategy violates.
pub type Scores = Result<Vec<Table>, String>;

/// Scores a strategy with the seed from the command line, and prints the result. Returns the exit code 1 if the
/// strategy violates its contract, and 2 if the arguments are invalid.
pub fn run<Strategy: ?Sized>(score: fn(Make<Strategy>, u64) -> Scores, make: Make<Strategy>) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let seed = match arguments.as_slice() {
        [] => Some(1),
        [option, value] if option == "--seed" => value.parse().ok(),
        _ => None,
    };
    let Some(seed) = seed else {
        eprintln!("error: invalid arguments `{}`; use `--seed N` with a whole number, or none", arguments.join(" "));
        return ExitCode::from(2);
    };
    match score(make, seed) {
        Ok(tables) => {
            tables.iter().for_each(|table| println!("{table}"));
            println!("* your strategy; no contract violation found; seed {seed}");
            ExitCode::SUCCESS
        }
        Err(violation) => {
            eprintln!("error: the strategy violates its contract: {violation}");
            ExitCode::FAILURE
        }
    }
}

fn millis(time: std::time::Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
