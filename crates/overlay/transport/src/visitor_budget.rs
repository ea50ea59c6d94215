//! Divides one budget of memory among the *visitors*: the TCP connections that have not presented a credential.
//!
//! Above the budget, the connection with the greatest product of bytes and age is closed. A device or an owner is a
//! visitor only until its first request, when it is both small and new, so it is safe even at the visitors' address.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The visitors of a node, by the logical time of their arrival. `C` is the connection type.
///
/// Invariant: `bytes` is the sum over `visitors`.
#[derive(Debug)]
pub(crate) struct VisitorBudget<C> {
    bytes_max: usize,
    bytes: usize,
    visitors: BTreeMap<u64, Visitor<C>>,
}

#[derive(Debug)]
pub(crate) struct Visitor<C> {
    pub connection: C,
    pub host: IpAddr,
    bytes: usize,
}

impl<C> VisitorBudget<C> {
    pub fn new(bytes_max: usize) -> VisitorBudget<C> {
        VisitorBudget { bytes_max, bytes: 0, visitors: BTreeMap::new() }
    }

    pub fn count(&self) -> usize {
        self.visitors.len()
    }

    pub fn insert(&mut self, arrival: u64, host: IpAddr, connection: C) {
        self.visitors.insert(arrival, Visitor { connection, host, bytes: 0 });
    }

    /// Removes a visitor with all its charges. Later charges and releases for it have no effect.
    pub fn remove(&mut self, arrival: u64) -> Option<Visitor<C>> {
        let visitor = self.visitors.remove(&arrival)?;
        self.bytes -= visitor.bytes;
        Some(visitor)
    }

    /// Changes one of a visitor's charges from `old` to `new` bytes. Removes and returns the visitors to close.
    pub fn resize(&mut self, arrival: u64, old: usize, new: usize) -> Vec<Visitor<C>> {
        if let Some(visitor) = self.visitors.get_mut(&arrival) {
            visitor.bytes = visitor.bytes + new - old;
            self.bytes = self.bytes + new - old;
        }
        let mut victims = Vec::new();
        while self.bytes > self.bytes_max
            && let Some(victim) = self.take_victim()
        {
            victims.push(victim);
        }
        victims
    }

    /// Removes the visitor to close next. A host that holds more than half of the bytes loses its own connections.
    pub fn take_victim(&mut self) -> Option<Visitor<C>> {
        let mut by_host = BTreeMap::<IpAddr, usize>::new();
        for visitor in self.visitors.values() {
            *by_host.entry(visitor.host).or_default() += visitor.bytes;
        }
        let dominant = by_host.into_iter().find(|(_, bytes)| *bytes > self.bytes / 2).map(|(host, _)| host);
        // The age is the rank by arrival, so that the newest visitor has 1.
        let with_ages = self.visitors.iter().rev().zip(1_u64..);
        let ((&arrival, _), _) =
            with_ages.max_by_key(|((_, visitor), age)| (Some(visitor.host) == dominant, visitor.bytes as u64 * age))?;
        self.remove(arrival)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Admits visitors, given as host and bytes, to a budget of 100 bytes. Returns the positions of the closed ones.
    fn closed(visitors: &[(u8, usize)]) -> Vec<u64> {
        let mut budget = VisitorBudget::new(100);
        let mut closed = Vec::new();
        for (arrival, &(host, bytes)) in (0..).zip(visitors) {
            budget.insert(arrival, IpAddr::from([10, 0, 0, host]), arrival);
            closed.extend(budget.resize(arrival, 0, bytes).into_iter().map(|visitor| visitor.connection));
        }
        for (arrival, &(_, bytes)) in (0..).zip(visitors) {
            budget.resize(arrival, bytes, 0);
        }
        assert_eq!(budget.bytes, 0);
        closed
    }

    #[test]
    fn closes_old_and_large_visitors_above_the_budget() {
        assert!(closed(&[(1, 50), (1, 50)]).is_empty());
        assert_eq!(closed(&[(1, 50), (1, 50), (1, 1)]), [0]);
        assert_eq!(closed(&[(1, 5), (1, 90), (1, 10)]), [1]);
        assert_eq!(closed(&[(1, 5), (1, 101)]), [1]);
    }

    #[test]
    fn flooding_host_loses_its_own_connections() {
        assert_eq!(closed(&[(1, 30), (2, 30), (2, 30), (2, 30), (2, 30)]), [1, 2]);
    }
}
