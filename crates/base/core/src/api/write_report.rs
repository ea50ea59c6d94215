//! The recent refusals of writes and the last write of each token, which tell the owner why a device is silent.
//!
//! Times are in milliseconds since the Unix epoch. No field contains a secret or a control character.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The maximum number of refusals in a [`RefusalList`].
pub const REFUSALS_MAX: usize = 500;
/// The maximum number of refusals with the same token and address.
pub const SENDER_REFUSALS_MAX: usize = 10;

/// The writes and refusals that the nodes have recorded since they started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteReport {
    /// The tokens that may write, by name.
    pub tokens: Vec<TokenWrites>,
    /// The latest first.
    pub refusals: Vec<Refusal>,
    /// The members that did not respond, whose writes and refusals are missing.
    pub unreachable: Vec<NodeId>,
}

/// A token and its last write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenWrites {
    pub name: String,
    /// `valid`, `revoked` or `expired`.
    pub state: String,
    pub last_write: Option<LastWrite>,
}

/// The latest request that stored its rows, or some of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastWrite {
    pub time_ms: u64,
    pub address: Option<IpAddr>,
}

/// A write that was refused in whole or in part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub time_ms: u64,
    /// The number of such requests. The time, the node and the line are those of the latest.
    pub count: u64,
    /// The node that received the request.
    pub node: NodeId,
    /// The name of the token; `None` if it is missing or unknown.
    pub token: Option<String>,
    pub address: Option<IpAddr>,
    /// Empty if it is unknown.
    pub table: String,
    /// The reason code.
    pub reason: String,
    pub message: String,
    /// The start of the first refused line. Empty for uploads, and for callers that were not authorized.
    pub line: String,
}

/// A bounded list of refusals, in which a noisy sender displaces only its own.
#[derive(Debug, Default)]
pub struct RefusalList {
    /// The refusals of each token, the oldest first. No entry is empty.
    by_token: BTreeMap<Option<String>, Vec<Refusal>>,
}

impl RefusalList {
    /// Adds the latest refusal, or counts it if it repeats an earlier one. At the limit, drops the oldest refusal of
    /// the token that has the most. All unknown tokens count as one, so strangers cannot displace the known ones.
    pub fn add(&mut self, mut refusal: Refusal) {
        let own = self.by_token.entry(refusal.token.clone()).or_default();
        let is_same_sender = |other: &Refusal| other.address == refusal.address;
        let is_repeated =
            |other: &Refusal| is_same_sender(other) && other.table == refusal.table && other.message == refusal.message;
        if let Some(index) = own.iter().position(is_repeated) {
            refusal.count = refusal.count.saturating_add(own.remove(index).count);
        } else if own.iter().filter(|other| is_same_sender(other)).count() >= SENDER_REFUSALS_MAX
            && let Some(oldest) = own.iter().position(is_same_sender)
        {
            own.remove(oldest);
        }
        own.push(refusal);
        if self.by_token.values().map(Vec::len).sum::<usize>() > REFUSALS_MAX {
            let largest = self.by_token.values_mut().max_by_key(|list| (list.len(), u64::MAX - list[0].time_ms));
            largest.expect("the list is not empty").remove(0);
            self.by_token.retain(|_, list| !list.is_empty());
        }
    }

    /// Returns the refusals, the latest first.
    pub fn to_vec(&self) -> Vec<Refusal> {
        let mut refusals: Vec<Refusal> = self.by_token.values().flatten().cloned().collect();
        refusals.sort_by_key(|refusal| refusal.time_ms);
        refusals.reverse();
        refusals
    }
}

impl WriteReport {
    /// Adds the report of another node. The list of tokens remains this one's.
    pub fn merge(&mut self, other: WriteReport) {
        let last_writes: BTreeMap<_, _> =
            other.tokens.into_iter().map(|token| (token.name, token.last_write)).collect();
        for token in &mut self.tokens {
            token.last_write = token.last_write.max(last_writes.get(&token.name).copied().flatten());
        }
        self.refusals.extend(other.refusals);
        self.refusals.reverse();
        self.refusals.sort_by_key(|refusal| refusal.time_ms);
        let mut list = RefusalList::default();
        self.refusals.drain(..).for_each(|refusal| list.add(refusal));
        self.refusals = list.to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(time_ms: u64, token: Option<&str>, host: u32, message: &str) -> Refusal {
        Refusal {
            time_ms,
            count: 1,
            node: "A".into(),
            token: token.map(str::to_owned),
            address: Some(host.to_be_bytes().into()),
            table: "air".to_owned(),
            reason: "INVALID_ROWS".to_owned(),
            message: message.to_owned(),
            line: String::new(),
        }
    }

    #[test]
    fn noisy_senders_displace_only_their_own_refusals() {
        let mut list = RefusalList::default();
        let quiet = refusal(0, Some("shared"), 1, "quiet");
        list.add(quiet.clone());
        for number in 1..1000 {
            list.add(refusal(number, Some("shared"), 2, &number.to_string()));
        }
        assert_eq!(list.to_vec().len(), 1 + SENDER_REFUSALS_MAX);
        for host in 1000..2000 {
            list.add(refusal(u64::from(host), None, host, "unknown"));
        }
        let refusals = list.to_vec();
        assert_eq!((refusals.len(), refusals[0].time_ms, refusals.last()), (REFUSALS_MAX, 1999, Some(&quiet)));
    }

    #[test]
    fn merging_counts_repetitions_and_keeps_the_latest_write() {
        let report = |time_ms, count| {
            let last_write = Some(LastWrite { time_ms, address: None });
            WriteReport {
                tokens: vec![TokenWrites { name: "garden".to_owned(), state: "valid".to_owned(), last_write }],
                refusals: vec![Refusal { count, ..refusal(time_ms, Some("garden"), 1, "same") }],
                unreachable: Vec::new(),
            }
        };
        let mut merged = report(5, 1);
        merged.merge(report(9, 2));
        merged.merge(report(7, 4));
        assert_eq!(merged, report(9, 7));
    }
}
