//! Gathers the changes of tables that wait for the catalog together, so that one proposal decides them all.
//!
//! A batch is an ordinary proposal with several entries, like that of a rename. Each change is planned against the
//! catalog with the earlier ones in it, so it has its own stamp and the limits cover the whole batch.

use std::sync::Arc;

use overlay_cluster::tables::{Proposal, TableCatalog};
use overlay_core::api::failure::Failure;
use parking_lot::Mutex;

/// The maximum number of changes in a batch. It bounds the logs that are created while the catalog is locked.
const CHANGES_MAX: usize = 64;

/// `None` until the batch has any effect, and `Ok` once it is proposed. After a failure it is never proposed.
pub type Outcome = Option<Result<(), Failure>>;

/// Changes of different tables that have not been proposed yet.
pub struct Batch {
    /// The catalog against which the first change was planned.
    base: Arc<TableCatalog>,
    /// That against which the last one was.
    planned: TableCatalog,
    proposal: Proposal,
    /// Has one further reference for each [`Member`].
    outcome: Arc<Mutex<Outcome>>,
}

/// One change of a batch. Dropping it before the batch is proposed makes the batch invalid.
pub struct Member {
    pub proposal: Proposal,
    outcome: Arc<Mutex<Outcome>>,
}

impl Batch {
    /// Adds the result of `propose` to `gathered`, or to a new batch if that is not valid for `catalog`.
    ///
    /// Returns `None` if the change must be made alone, because it is rejected or does not affect exactly one further table.
    /// A rejection is not final, since it may be due to changes that will not be committed.
    pub fn join(
        gathered: &mut Option<Batch>,
        catalog: &Arc<TableCatalog>,
        propose: impl FnOnce(&TableCatalog) -> Option<Proposal>,
    ) -> Option<Member> {
        if let Some(batch) = gathered.as_mut().filter(|batch| batch.is_valid_for(catalog)) {
            batch.planned.commit(&batch.proposal);
            let proposal = propose(&batch.planned)?;
            if proposal.entries().len() > 1 || !batch.proposal.append(&proposal) {
                return None;
            }
            return Some(Member { proposal, outcome: Arc::clone(&batch.outcome) });
        }
        let proposal = propose(catalog).filter(|proposal| proposal.entries().len() == 1)?;
        let outcome = Arc::new(Mutex::new(None));
        *gathered = Some(Batch {
            base: Arc::clone(catalog),
            planned: TableCatalog::clone(catalog),
            proposal: proposal.clone(),
            outcome: Arc::clone(&outcome),
        });
        Some(Member { proposal, outcome })
    }

    /// Returns all changes as one.
    pub fn proposal(&self) -> &Proposal {
        &self.proposal
    }

    pub fn is_full(&self) -> bool {
        self.proposal.entries().len() >= CHANGES_MAX
    }

    pub fn contains(&self, member: &Member) -> bool {
        Arc::ptr_eq(&self.outcome, &member.outcome)
    }

    /// Returns whether the batch was planned against `catalog`, and each of its transactions still holds its table and
    /// its partitions.
    pub fn is_valid_for(&self, catalog: &Arc<TableCatalog>) -> bool {
        Arc::ptr_eq(&self.base, catalog) && Arc::strong_count(&self.outcome) == 1 + self.proposal.entries().len()
    }

    pub fn set_outcome(&self, outcome: Result<(), Failure>) {
        *self.outcome.lock() = Some(outcome);
    }
}

impl Member {
    pub fn outcome(&self) -> Outcome {
        self.outcome.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use overlay_cluster::tables::{Author, ChangeId};
    use overlay_core::observations;

    use super::*;

    fn author() -> Author {
        Author::new("A".into(), "A".into(), ChangeId(1), 0)
    }

    fn create(gathered: &mut Option<Batch>, catalog: &Arc<TableCatalog>, name: &str) -> Option<Member> {
        Batch::join(gathered, catalog, |catalog| catalog.create(name, observations::table(), &author()).ok())
    }

    #[test]
    fn gathers_changes_of_different_tables_until_it_is_full() {
        let catalog = Arc::new(TableCatalog::default());
        let mut gathered = None;
        let mut members = Vec::new();
        for index in 0..CHANGES_MAX {
            assert!(!gathered.as_ref().is_some_and(Batch::is_full));
            members.push(create(&mut gathered, &catalog, &format!("t{index}")).unwrap());
            assert!(create(&mut gathered, &catalog, "t0").is_none());
            assert!(Batch::join(&mut gathered, &catalog, |catalog| catalog.remove("t0", &author()).ok()).is_none());
        }
        let batch = gathered.unwrap();
        assert!(batch.is_full() && batch.is_valid_for(&catalog));
        let committed = catalog.with_committed(batch.proposal());
        assert_eq!(committed.tables().len(), CHANGES_MAX);
        assert!(members.iter().all(|member| batch.contains(member) && committed.has_committed(&member.proposal)));
        assert!(members.windows(2).all(|pair| pair[0].proposal.stamp() < pair[1].proposal.stamp()));
    }

    #[test]
    fn is_replaced_after_a_member_is_cancelled_or_the_catalog_changes() {
        let catalog = Arc::new(TableCatalog::default());
        let mut gathered = None;
        let first = create(&mut gathered, &catalog, "a").unwrap();
        drop(create(&mut gathered, &catalog, "b"));
        let second = create(&mut gathered, &catalog, "b").unwrap();
        assert!(!gathered.as_ref().unwrap().contains(&first));

        let later = Arc::new(catalog.with_committed(&first.proposal));
        let third = create(&mut gathered, &later, "c").unwrap();
        gathered.unwrap().set_outcome(Ok(()));
        assert_eq!([first, second, third].map(|member| member.outcome().is_some()), [false, false, true]);
    }
}
