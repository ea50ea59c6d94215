//! Makes what fails small: leaves out parts of the choices that made it, for as long as it fails in the same way.

use std::time::{Duration, Instant};

use super::choices::Choices;

/// Statements tried for one failure.
const TRIES_MAX: usize = 1000;
/// Parts that are put in the place of what they are a part of.
const PARTS_TRIED: usize = 12;

#[derive(Debug, Clone)]
pub struct Failure {
    pub statement: String,
    /// The same for all failures of a kind, so that making one smaller does not end at another.
    pub kind: String,
    pub detail: String,
}

/// A failure, and the choices that lead to it.
struct Smallest {
    failure: Failure,
    made: Vec<u32>,
    parts: Vec<(usize, usize)>,
}

/// The smallest statement that was found to fail as the one of `first` does.
pub fn shrink(
    first: Choices,
    failure: Failure,
    time_max: Duration,
    fails: &mut dyn FnMut(&mut Choices) -> Option<Failure>,
) -> Failure {
    let (made, parts) = first.into_made();
    let mut smallest = Smallest { failure, made, parts };
    let (mut tries, begun) = (0, Instant::now());
    let mut try_to = |list: Vec<u32>, smallest: &mut Smallest| {
        if tries == TRIES_MAX || begun.elapsed() > time_max {
            return false;
        }
        tries += 1;
        let mut choices = Choices::replayed(list);
        let Some(failure) = fails(&mut choices) else { return false };
        let (made, parts) = choices.into_made();
        let size = |failure: &Failure, made: &[u32]| (failure.statement.len(), made.len(), made.iter().sum::<u32>());
        let is_smaller = size(&failure, &made) < size(&smallest.failure, &smallest.made);
        if failure.kind != smallest.failure.kind || !is_smaller {
            return false;
        }
        *smallest = Smallest { failure, made, parts };
        true
    };
    loop {
        let before = smallest.made.clone();
        without_parts(&mut smallest, &mut try_to);
        without_runs(&mut smallest, &mut try_to);
        with_simpler_choices(&mut smallest, &mut try_to);
        if smallest.made == before {
            return smallest.failure;
        }
    }
}

type Try<'a> = &'a mut dyn FnMut(Vec<u32>, &mut Smallest) -> bool;

/// The largest first: left out, made in the simplest way, or replaced by a part of their own.
fn without_parts(smallest: &mut Smallest, try_to: Try) {
    let mut at = 0;
    loop {
        let mut parts = smallest.parts.clone();
        parts.sort_by_key(|(start, end)| (usize::MAX - (end - start), *start));
        parts.dedup();
        let Some(&(start, end)) = parts.get(at) else { return };
        let inner = parts.iter().filter(|part| start <= part.0 && part.1 <= end && **part != (start, end));
        let inner = inner.take(PARTS_TRIED).map(|part| smallest.made[part.0..part.1].to_vec());
        let instead: Vec<Vec<u32>> = [vec![], vec![0], vec![0; end - start]].into_iter().chain(inner).collect();
        let is_smaller = instead.into_iter().any(|instead| {
            let mut list = smallest.made.clone();
            list.splice(start..end, instead);
            try_to(list, smallest)
        });
        // What became smaller may let something larger be left out.
        at = if is_smaller { at.saturating_sub(3) } else { at + 1 };
    }
}

fn without_runs(smallest: &mut Smallest, try_to: Try) {
    for length in [8, 4, 2, 1] {
        let mut at = 0;
        while at < smallest.made.len() {
            let mut list = smallest.made.clone();
            list.drain(at..(at + length).min(list.len()));
            if !try_to(list, smallest) {
                at += 1;
            }
        }
    }
}

fn with_simpler_choices(smallest: &mut Smallest, try_to: Try) {
    let mut at = 0;
    while at < smallest.made.len() {
        let choice = smallest.made[at];
        for simpler in [0, choice / 2, choice.saturating_sub(1)] {
            let mut list = smallest.made.clone();
            list[at] = simpler;
            if choice > 0 && try_to(list, smallest) {
                break;
            }
        }
        at += 1;
    }
}
