//! Finds a lasting problem with a cumulative sum (Page, "Continuous inspection schemes", 1954).
//!
//! The votes of the days are added from the newest backwards. The highest sum is the evidence, and its day is the start of
//! the problem. A problem is therefore found equally soon whenever it began, and days of clean air or of a plume neither
//! start nor end it.

/// A problem ends when this many of the newest days are against it, with at most one other day.
const RECOVERY_DAYS: i64 = 2;

/// The evidence of one day about a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vote {
    Against = -1,
    Unknown = 0,
    For = 1,
}

/// Returns the position in `votes` at which a problem began, if they add up to `days_min` and it has not ended.
///
/// Each vote comes with the age of its day, and the newest is first.
pub(super) fn onset(votes: impl IntoIterator<Item = (i64, Vote)>, days_min: i64) -> Option<usize> {
    let mut onset = None;
    let mut sum = 0;
    let mut needed = days_min;
    let mut recovered_days = 0;
    for (position, (age, vote)) in votes.into_iter().enumerate() {
        if age <= RECOVERY_DAYS && vote == Vote::Against {
            recovered_days += 1;
        }
        sum += vote as i64;
        if sum >= needed {
            onset = Some(position);
            needed = sum + 1;
        }
    }
    if recovered_days < RECOVERY_DAYS { onset } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a vote from each character, and requires a sum of 2.
    fn onset_of(days: &str) -> Option<usize> {
        let votes = days.chars().map(|day| match day {
            '+' => Vote::For,
            '-' => Vote::Against,
            _ => Vote::Unknown,
        });
        onset((0..).zip(votes), 2)
    }

    #[test]
    fn a_problem_begins_on_the_newest_day_with_the_highest_sum() {
        assert_eq!(onset_of("+-+"), None);
        assert_eq!(onset_of("+??+?-+"), Some(3));
        assert_eq!(onset_of("++-++---"), Some(4));
    }

    #[test]
    fn two_of_the_last_three_days_end_a_problem() {
        assert_eq!(onset_of("-?-+++++"), None);
        assert_eq!(onset_of("-??-++++"), Some(7));
    }
}
