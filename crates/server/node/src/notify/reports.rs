//! Decides which messages about problems are due for one destination, and formats them.
//!
//! There is no queue: a message is the difference between the current problems and those already reported. A
//! problem that keeps returning must stay away longer each time before it ends, as in route flap damping (RFC 2439).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use overlay_runtime::problems::{Health, PROBLEMS_PER_KIND_MAX, Problem, ProblemKind};
use serde::Serialize;
use tokio::time::Instant;

const DAY: Duration = Duration::from_secs(86_400);
/// The initial time after which an absent problem is resolved. Each recurrence multiplies it, up to a day.
const ABSENCE_MIN: Duration = Duration::from_secs(10);
const ABSENCE_FACTOR: u32 = 6;
/// The time for which a problem is remembered after it was last seen.
const MEMORY: Duration = Duration::from_secs(7 * 86_400);
/// The maximum number of remembered problems of one kind: those that last, and as many that have ended.
const ENTRIES_PER_KIND_MAX: usize = 2 * PROBLEMS_PER_KIND_MAX;
/// After this many messages within a day, only urgent problems cause another.
const MESSAGES_PER_DAY_MAX: usize = 12;
/// The pause after a failed delivery. It doubles after each.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The length at which a text stops listing problems. Discord accepts 2,000 characters.
const TEXT_BYTES_MAX: usize = 1950;

/// The delivery state of one destination.
#[derive(Default)]
pub(super) struct Reports {
    entries: BTreeMap<(ProblemKind, String), Entry>,
    /// The times of the last [`MESSAGES_PER_DAY_MAX`] messages.
    sent: VecDeque<Instant>,
    retry: Option<Retry>,
}

struct Entry {
    problem: Problem,
    last_seen: Instant,
    absence_to_end: Duration,
    told: Told,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Told {
    Nothing,
    Firing(Instant),
    Resolved,
}

struct Retry {
    at: Instant,
    pause: Duration,
    error: String,
}

/// One item of a message.
#[derive(Serialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub problem: Problem,
    pub status: Status,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Firing,
    Resolved,
}

impl Reports {
    /// Records the problems that exist now.
    pub(super) fn observe(&mut self, problems: &[Problem], now: Instant) {
        self.entries.retain(|_, entry| now - entry.last_seen < MEMORY);
        for problem in problems {
            let key = (problem.kind, problem.subject.clone());
            if let Some(entry) = self.entries.get_mut(&key) {
                if entry.told == Told::Resolved {
                    entry.told = Told::Nothing;
                    entry.absence_to_end = DAY.min(entry.absence_to_end * ABSENCE_FACTOR);
                }
                entry.problem = problem.clone();
                entry.last_seen = now;
            } else {
                self.make_room(problem.kind);
                let problem = problem.clone();
                let entry = Entry { problem, last_seen: now, absence_to_end: ABSENCE_MIN, told: Told::Nothing };
                self.entries.insert(key, entry);
            }
        }
    }

    /// Forgets the problem of a kind that has been absent the longest, if the kind is at its limit.
    fn make_room(&mut self, kind: ProblemKind) {
        let of_kind = Vec::from_iter(self.entries.values().filter(|entry| entry.problem.kind == kind));
        if of_kind.len() >= ENTRIES_PER_KIND_MAX
            && let Some(oldest) = of_kind.iter().min_by_key(|entry| entry.last_seen)
        {
            let key = (kind, oldest.problem.subject.clone());
            self.entries.remove(&key);
        }
    }

    /// Returns the items of the message that is due, if one is. An urgent problem is due daily.
    pub(super) fn due(&self, now: Instant) -> Vec<Report> {
        if self.retry.as_ref().is_some_and(|retry| now < retry.at) {
            return Vec::new();
        }
        let mut due = Vec::new();
        for Entry { problem, last_seen, absence_to_end, told } in self.entries.values() {
            let status = match *told {
                Told::Resolved => continue,
                _ if now - *last_seen >= *absence_to_end => Status::Resolved,
                Told::Nothing => Status::Firing,
                Told::Firing(at) if is_urgent(problem) && *last_seen >= at + DAY => Status::Firing,
                Told::Firing(_) => continue,
            };
            due.push(Report { problem: problem.clone(), status });
        }
        let is_at_limit = self.sent.len() == MESSAGES_PER_DAY_MAX && now - self.sent[0] < DAY;
        let has_urgent = due.iter().any(|report| is_urgent(&report.problem));
        if is_at_limit && !has_urgent { Vec::new() } else { due }
    }

    /// Records that the destination has accepted a message.
    pub(super) fn record_delivery(&mut self, reports: Vec<Report>, now: Instant) {
        for Report { problem, status } in reports {
            if let Some(entry) = self.entries.get_mut(&(problem.kind, problem.subject)) {
                entry.told = if status == Status::Firing { Told::Firing(now) } else { Told::Resolved };
            }
        }
        if self.sent.len() == MESSAGES_PER_DAY_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back(now);
        self.retry = None;
    }

    /// Records that a message was not delivered.
    pub(super) fn record_failure(&mut self, error: String, now: Instant) {
        let pause = self.retry.as_ref().map_or(RETRY_PAUSE_MIN, |retry| RETRY_PAUSE_MAX.min(2 * retry.pause));
        self.retry = Some(Retry { at: now + pause, pause, error });
    }

    /// Ends the pause after a failed delivery.
    pub(super) fn forget_failure(&mut self) {
        self.retry = None;
    }

    /// Returns the reason why the last delivery failed.
    pub(super) fn error(&self) -> Option<&str> {
        self.retry.as_ref().map(|retry| retry.error.as_str())
    }
}

/// Returns whether a problem threatens the readings themselves.
pub(super) fn is_urgent(problem: &Problem) -> bool {
    problem.kind.health() == Health::Failing
}

/// Returns the headline, followed by as many items as fit.
pub(super) fn text(headline: String, reports: &[Report]) -> String {
    let mut text = headline;
    for (position, Report { problem, status }) in reports.iter().enumerate() {
        let line = match status {
            Status::Firing => format!("{} {}", problem.message, problem.remedy),
            Status::Resolved => format!("No longer the case: {}", problem.message),
        };
        // Devices choose some names, which must not mention anyone in a chat or hide a link.
        let line = line.replace(char::is_control, " ").replace('@', "＠").replace('<', "＜").replace('[', "［");
        if text.len() + line.len() > TEXT_BYTES_MAX {
            text.push_str(&format!("\nand {} more; see the console", reports.len() - position));
            break;
        }
        text.push_str(&format!("\n• {line}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::Status::{Firing, Resolved};
    use super::*;

    fn problem(kind: ProblemKind, subject: u64) -> Problem {
        Problem { kind, subject: subject.to_string(), message: "@here ".repeat(50), remedy: String::new() }
    }

    /// Observes the problems of each minute, and returns the minute and the first status of each message.
    fn messages(minutes: u64, problems_at: impl Fn(u64) -> Option<Problem>) -> Vec<(u64, Status)> {
        let start = Instant::now();
        let mut reports = Reports::default();
        let mut messages = Vec::new();
        for minute in 0..minutes {
            let now = start + Duration::from_secs(60 * minute);
            reports.observe(problems_at(minute).as_slice(), now);
            assert!(reports.entries.len() <= ENTRIES_PER_KIND_MAX + 1);
            let due = reports.due(now);
            if let Some(first) = due.first() {
                let text = text(String::new(), &due);
                assert!(text.len() <= 2000 && !text.contains('@'));
                messages.push((minute, first.status));
                reports.record_delivery(due, now);
            }
        }
        messages
    }

    #[test]
    fn repeats_only_urgent_problems_daily() {
        let urgent = messages(3000, |minute| (minute < 2000).then(|| problem(ProblemKind::Storage, 0)));
        assert_eq!(urgent, [(0, Firing), (1440, Firing), (2000, Resolved)]);
        assert_eq!(messages(3000, |_| Some(problem(ProblemKind::Damage, 0))), [(0, Firing)]);
    }

    #[test]
    fn problem_that_keeps_returning_stays_open() {
        let sent = messages(1000, |minute| (minute % 2 == 1).then(|| problem(ProblemKind::Storage, 0)));
        assert_eq!(sent, [(1, Firing), (2, Resolved), (3, Firing), (4, Resolved), (5, Firing)]);
    }

    #[test]
    fn many_problems_neither_flood_nor_delay_an_urgent_one() {
        let sent = messages(501, |minute| {
            Some(problem(if minute == 500 { ProblemKind::Storage } else { ProblemKind::Clock }, minute))
        });
        assert_eq!(sent[MESSAGES_PER_DAY_MAX..], [(500, Firing)]);
    }

    #[test]
    fn reports_a_problem_that_ended_while_the_destination_was_unreachable() {
        let now = Instant::now();
        let mut reports = Reports::default();
        reports.observe(&[problem(ProblemKind::Storage, 0)], now);
        (0..20).for_each(|_| reports.record_failure(String::new(), now));
        assert!(reports.due(now + RETRY_PAUSE_MAX - RETRY_PAUSE_MIN).is_empty());
        assert_eq!(reports.due(now + RETRY_PAUSE_MAX)[0].status, Resolved);
        reports.observe(&[], now + MEMORY);
        assert!(reports.entries.is_empty());
    }
}
