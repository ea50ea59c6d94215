//! The list of the sites that a network's pages, downloads and shared reports may show.
//! `docs/design/networks.md` explains the design.
//!
//! The list is an observed-remove set (Shapiro et al., 2011) in which the removal wins: each withdrawal has an ID, and
//! an acceptance overrules only the withdrawals that its list has. No clock is involved.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The maximum number of accepted sites, which is also that of a public page.
pub const SITES_MAX: usize = 10_000;
/// The maximum size of the accepted sites as JSON, and that of the withdrawals. Both fit into one object of the catalog.
pub const BYTES_MAX: usize = 120_000;
/// The number of withdrawals that are remembered of each site. One that was forgotten can only hide the site again.
const WITHDRAWALS_MAX: usize = 4;

/// The sites that someone has accepted, and those that have been private.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct PublicList {
    /// Whether anyone has published the network or accepted a new site. Until then, reports are not meant for the public.
    pub is_started: bool,
    pub accepted: BTreeSet<String>,
    /// Counts the calls of [`Self::forget_acceptances`], so that a merge does not undo one.
    generation: u32,
    /// The IDs of the withdrawals of each site, the latest last. They stay after an acceptance has overruled them.
    withdrawals: BTreeMap<String, Vec<u32>>,
}

/// The reason why sites cannot be accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the list may have {SITES_MAX} sites, whose IDs take {BYTES_MAX} bytes; accept fewer, or make others private")]
pub struct ListFull;

impl PublicList {
    /// Puts sites on the list, even if they were withdrawn. Only ending the privacy of sites does not start the list.
    ///
    /// # Errors
    /// Fails without a change if the list would exceed [`SITES_MAX`] or [`BYTES_MAX`].
    pub fn accept(&mut self, sites: &[String]) -> Result<(), ListFull> {
        let mut accepted = self.accepted.clone();
        accepted.extend(sites.iter().cloned());
        if accepted.len() > SITES_MAX || json_bytes(&accepted) > BYTES_MAX {
            return Err(ListFull);
        }
        self.accepted = accepted;
        self.is_started |= !sites.iter().all(|site| self.withdrawals.contains_key(site));
        Ok(())
    }

    /// Takes each site off the list, unless that knows the ID of its withdrawal already.
    ///
    /// This cannot fail. Beyond [`BYTES_MAX`], a site is taken off without being remembered.
    pub fn withdraw<'a>(&mut self, withdrawals: impl IntoIterator<Item = (&'a str, u32)>) {
        let mut bytes = json_bytes(&self.withdrawals);
        for (site, id) in withdrawals {
            if self.withdrawals.get(site).is_some_and(|known| known.contains(&id)) {
                continue;
            }
            self.accepted.remove(site);
            let size = json_bytes(&(site, [id]));
            if bytes + size > BYTES_MAX {
                continue;
            }
            bytes += size;
            let known = self.withdrawals.entry(site.to_owned()).or_default();
            if known.len() >= WITHDRAWALS_MAX {
                known.remove(0);
            }
            known.push(id);
        }
    }

    /// Makes the accepted sites wait again.
    pub fn forget_acceptances(&mut self) {
        if !self.accepted.is_empty() {
            self.accepted.clear();
            self.generation = self.generation.saturating_add(1);
        }
    }

    /// Returns the sites that have been private, and have not been accepted since.
    pub fn withdrawn(&self) -> impl Iterator<Item = &str> {
        self.withdrawals.keys().filter(|site| !self.accepted.contains(*site)).map(String::as_str)
    }

    /// Returns whether a site is one of the [`Self::withdrawn`].
    pub fn is_withdrawn(&self, site: &str) -> bool {
        self.withdrawals.contains_key(site) && !self.accepted.contains(site)
    }

    /// Hides what the list `other` hides, and shows nothing new. Repeating this does not undo an acceptance.
    pub fn restrict_by(&mut self, other: &PublicList) {
        self.is_started |= other.is_started;
        self.withdraw(other.withdrawals_if(|site| other.is_withdrawn(site)));
    }

    /// Combines two versions of one list. A site that one has accepted stays, unless the other has a withdrawal that the
    /// acceptance did not know.
    pub fn merge(mut self, mut other: PublicList) -> PublicList {
        let generation = self.generation.max(other.generation);
        for list in [&mut self, &mut other].into_iter().filter(|list| list.generation < generation) {
            list.accepted.clear();
            list.generation = generation;
        }
        let own = self.clone();
        self.restrict_by(&other);
        other.restrict_by(&own);
        let accepted = Vec::from_iter(self.accepted.union(&other.accepted).cloned());
        self.withdraw(other.withdrawals_if(|_| true));
        if self.accept(&accepted).is_err() {
            self.accepted.retain(|site| other.accepted.contains(site));
        }
        self
    }

    /// Returns whether this list has every change of `other`, or a withdrawal that overrules it.
    pub fn includes(&self, other: &PublicList) -> bool {
        let is_kept = |site| self.accepted.contains(site) || self.withdrawals.get(site) != other.withdrawals.get(site);
        self.is_started >= other.is_started
            && self.generation >= other.generation
            && (self.generation > other.generation || other.accepted.iter().all(is_kept))
            && other.withdrawals.keys().all(|site| self.withdrawals.contains_key(site))
    }

    fn withdrawals_if(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<(&str, u32)> {
        let mut wanted = Vec::new();
        for (site, ids) in self.withdrawals.iter().filter(|(site, _)| is_wanted(site)) {
            wanted.extend(ids.iter().map(|id| (site.as_str(), *id)));
        }
        wanted
    }
}

fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::json!(value).to_string().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TableSchema;

    /// Applies steps such as `+a`, which accepts the site `a`, and `-a7`, which withdraws it with the ID 7.
    fn after(list: &PublicList, steps: &str) -> PublicList {
        let mut list = list.clone();
        for step in steps.split_whitespace() {
            match step.split_at(2) {
                (change, "") => list.accept(&[change[1..].to_owned()]).unwrap(),
                (change, id) => list.withdraw([(&change[1..], id.parse().unwrap())]),
            }
        }
        list
    }

    fn accepted(list: &PublicList) -> String {
        String::from_iter(list.accepted.iter().map(String::as_str))
    }

    #[test]
    fn acceptance_overrules_only_the_withdrawals_that_it_knows() {
        for (before, one, other, expected) in [
            ("+a", "+b", "+c", "abc"),
            ("+a +b", "-a1", "+c", "bc"),
            ("-a1", "+a", "+b", "ab"),
            ("-a1", "-a2 +a", "+b", "ab"),
            ("-a1", "+a", "-a2", ""),
            ("+a", "-a1 +a -a2 +a", "-a3", ""),
            ("", "+a", "-a1", ""),
            ("+a", "-a1 +a", "-a2 +a", "a"),
        ] {
            let before = after(&PublicList::default(), before);
            let sides = [one, other].map(|steps| after(&before, steps));
            for [first, second] in [[0, 1], [1, 0]] {
                let merged = sides[first].clone().merge(sides[second].clone());
                assert_eq!(accepted(&merged), expected, "{one} and {other}");
                assert_eq!(merged.is_withdrawn("a"), !expected.contains('a'), "{one} and {other}");
                assert!(sides.iter().all(|side| merged.includes(side)), "{one} and {other}");
            }
        }
    }

    #[test]
    fn merge_does_not_bring_back_forgotten_acceptances() {
        let before = after(&PublicList::default(), "+a");
        let mut redeclared = before.clone();
        redeclared.forget_acceptances();
        assert_eq!(accepted(&after(&before, "+b").merge(after(&redeclared, "+c"))), "c");
    }

    #[test]
    fn another_list_only_hides_and_does_so_once() {
        let other = after(&PublicList::default(), "+a -b1 -c2 +c");
        let mut list = after(&PublicList::default(), "+b +c");
        list.restrict_by(&other);
        assert_eq!(accepted(&list), "c");
        list = after(&list, "+b");
        list.restrict_by(&other);
        assert_eq!(accepted(&list), "bc");
    }

    #[test]
    fn full_list_fits_into_an_object_and_still_withdraws() {
        let sites = Vec::from_iter((0..SITES_MAX).map(|number| format!("s{number:07}")));
        let mut list = PublicList::default();
        assert_eq!(list.accept(&["x".repeat(BYTES_MAX)]), Err(ListFull));
        list.accept(&sites).unwrap();
        assert_eq!(list.accept(&["x".to_owned()]), Err(ListFull));
        let homes = Vec::from_iter((0..SITES_MAX).map(|number| format!("home{number}")));
        list.withdraw(homes.iter().map(|site| (site.as_str(), u32::MAX)));
        assert!(list.is_withdrawn(&homes[0]) && !list.is_withdrawn(&homes[SITES_MAX - 1]));
        TableSchema::of_document(serde_json::json!(list)).unwrap();
        list.withdraw([(sites[0].as_str(), u32::MAX)]);
        assert_eq!(list.accepted.len(), SITES_MAX - 1);

        let list = after(&PublicList::default(), "-a1 -a2 -a3 -a4 -a5 +a");
        assert_eq!([accepted(&after(&list, "-a2")), accepted(&after(&list, "-a1"))], ["a", ""]);
    }
}
