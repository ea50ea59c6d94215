//! Flags that override the configuration file, and the help text for strategies.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use overlay_cluster::routing::forwarding;
use overlay_scheduler::{chunking, fairness};

/// Overrides for settings in the configuration file. Strategies take effect on the Leader.
#[derive(Debug, Args, Clone, Default)]
pub struct OverrideArgs {
    #[arg(long, value_name = "NAME", help = forwarding_help())]
    pub forwarding_strategy: Option<String>,
    /// Send to all next hops concurrently
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub async_forwarding: Option<bool>,
    #[arg(long, value_name = "NAME", help = chunking_help())]
    pub chunking_strategy: Option<String>,
    #[arg(long, value_name = "NAME", help = fairness_help())]
    pub fairness_strategy: Option<String>,
    /// Base number of rows per chunk, for every chunking strategy
    #[arg(long, value_name = "ROWS")]
    pub chunk_size: Option<u32>,
    /// How long a finished result is retained after its last read
    #[arg(long, value_name = "SECONDS")]
    pub result_ttl: Option<u64>,
    /// Size of this host's shared cache of results and scans, such as 256MiB; 0 disables it
    #[arg(long, value_name = "BYTES")]
    pub host_cache: Option<String>,
    /// Directory of the first configured dataset
    #[arg(long, value_name = "DIR")]
    pub dataset_root: Option<PathBuf>,
    /// Serve PostgreSQL clients on this port; 0 selects a free port for each node
    #[arg(long, value_name = "PORT")]
    pub postgres_port: Option<u16>,
    /// Accept line protocol with append tokens and without TLS on this address, such as 0.0.0.0:8086
    #[arg(long, value_name = "IP:PORT")]
    pub device_address: Option<SocketAddr>,
}

/// Formats the help for a strategy flag: its purpose, followed by each strategy's name and description.
pub(super) fn strategy_help<'a>(purpose: &str, strategies: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let lines: Vec<String> = strategies.map(|(name, help)| format!("{name}: {help}")).collect();
    format!("{purpose} [{}]", lines.join("; "))
}

pub fn forwarding_help() -> String {
    let strategies = forwarding::STRATEGIES.iter().map(|strategy| (strategy.name, strategy.help));
    strategy_help("Order in which next hops are contacted", strategies)
}

pub fn chunking_help() -> String {
    let strategies = chunking::STRATEGIES.iter().map(|strategy| (strategy.name, strategy.help));
    strategy_help("How results are divided into chunks", strategies)
}

pub fn fairness_help() -> String {
    strategy_help("Which query starts next", fairness::STRATEGIES.iter().map(|strategy| (strategy.name, strategy.help)))
}
