//! The choices that are compared. They come from the tables of strategies, so a new strategy needs no change here.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use overlay_client::Client;
use overlay_cluster::routing::forwarding;
use overlay_columnar::encoding::ENCODINGS;
use overlay_core::api::request::DEFAULT_ENCODING;
use overlay_core::api::snapshot::{Strategies, StrategyChange};
use overlay_scheduler::{chunking, fairness};
use serde::Serialize;

use crate::cli::error::{CliError, to_cli_error};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A kind of strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Forwarding,
    Chunking,
    Fairness,
    Encoding,
}

impl Kind {
    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Forwarding => "forwarding",
            Kind::Chunking => "chunking",
            Kind::Fairness => "fairness",
            Kind::Encoding => "encoding",
        }
    }

    /// Returns the names of all strategies of this kind.
    pub fn strategies(self) -> Vec<&'static str> {
        match self {
            Kind::Forwarding => forwarding::STRATEGIES.iter().map(|strategy| strategy.name).collect(),
            Kind::Chunking => chunking::STRATEGIES.iter().map(|strategy| strategy.name).collect(),
            Kind::Fairness => fairness::STRATEGIES.iter().map(|strategy| strategy.name).collect(),
            Kind::Encoding => ENCODINGS.iter().map(|encoding| encoding.name).collect(),
        }
    }
}

/// One strategy of each kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Variant {
    forwarding: String,
    chunking: String,
    fairness: String,
    pub encoding: &'static str,
}

impl Variant {
    /// Returns the Leader's strategies, with the default encoding.
    pub async fn in_effect(client: &Client) -> Result<Variant, CliError> {
        let Strategies { forwarding, chunking, fairness } = control(client, StrategyChange::default()).await?;
        Ok(Variant { forwarding, chunking, fairness, encoding: DEFAULT_ENCODING })
    }

    /// Returns a copy with one strategy replaced.
    pub fn with(&self, kind: Kind, name: &'static str) -> Variant {
        let mut variant = self.clone();
        match kind {
            Kind::Forwarding => variant.forwarding = name.to_owned(),
            Kind::Chunking => variant.chunking = name.to_owned(),
            Kind::Fairness => variant.fairness = name.to_owned(),
            Kind::Encoding => variant.encoding = name,
        }
        variant
    }

    /// Switches the Leader to these strategies. The encoding is an option of each request.
    pub async fn apply(&self, client: &Client) -> Result<(), CliError> {
        let Variant { forwarding, chunking, fairness, .. } = self.clone();
        let change =
            StrategyChange { forwarding: Some(forwarding), chunking: Some(chunking), fairness: Some(fairness) };
        control(client, change).await.map(drop)
    }
}

impl fmt::Display for Variant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, {}, {}, {}", self.forwarding, self.chunking, self.fairness, self.encoding)
    }
}

async fn control(client: &Client, change: StrategyChange) -> Result<Strategies, CliError> {
    client.control(change, CALL_TIMEOUT).await.map_err(to_cli_error(client))
}
