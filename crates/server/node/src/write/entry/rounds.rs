//! Collects small requests of line protocol, so that they are parsed and written as one.
//!
//! Requests with the same permissions, parameters and measurements share a *lane*. One has the lane's [`Turn`], and
//! those that arrive meanwhile wait. The first of these gets the next turn, and writes all of them in one *round*.
//!
//! A request never waits for others to arrive. It would have waited for the same tables in their queues.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tokens::AccessRole;
use overlay_columnar::line_protocol::{Precision, RequestLines, Source};
use overlay_core::Team;
use overlay_core::api::table_scope::TableScope;
use overlay_core::lengths::to_u32;
use overlay_frontend::lines::LineRequest;
use overlay_transport::principal::Principal;
use overlay_transport::services::RejectedRows;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum size of the requests that join a round. They are parsed without switching threads.
const ROUND_TEXT_BYTES_MAX: usize = 64 << 10;
/// The size with which the smallest request counts, which limits their number to 1,024 per round.
const REQUEST_BYTES_MIN: usize = 64;
/// How long a turn lasts at most, so that a write that is slow or must be repeated does not hold up the others.
const TURN_TIME_MAX: Duration = Duration::from_millis(20);

/// The waiting requests of each lane in which some request has the turn.
pub struct Lanes<R>(Mutex<BTreeMap<Arc<LaneKey>, VecDeque<Waiter<R>>>>);

/// Identifies a lane by the kind of token, the parameters and the measurements of its requests.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneKey {
    /// `None` for the cluster key.
    token: Option<TokenKind>,
    precision: Precision,
    source: Source,
    /// The hashes of the measurements. They only keep a request from waiting for a table that it does not write.
    measurements: BTreeSet<u64>,
}

/// The properties of a token that apply to a whole round.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TokenKind {
    team: Team,
    role: AccessRole,
    tables: TableScope,
    belongs_to_sensors: bool,
}

pub struct Waiter<R> {
    pub request: R,
    bytes: usize,
    reply: oneshot::Sender<Signal<R>>,
}

/// Ends the wait of a request.
pub enum Signal<R> {
    Turn(Turn<R>),
    /// The request was in the round of another.
    Done(Progress),
}

/// The right to start the next round of a lane. Dropping it passes it on.
pub struct Turn<R> {
    lanes: Arc<Lanes<R>>,
    key: Arc<LaneKey>,
}

/// The outcome of a round for one request. Lines that the round did not store are then written separately.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Progress {
    /// Whether it has rows, and all are stored. The other fields are then empty.
    pub is_complete: bool,
    /// The tables that were written, each with the rejected rows of this request.
    pub written: BTreeMap<String, Vec<RejectedRows>>,
    /// Whether the other tables may have some of its rows too.
    pub is_uncertain: bool,
}

/// The outcome of a round for all its requests.
#[derive(Default)]
pub struct RoundOutcome {
    /// The tables that were written, each with the line of every row and the rejected rows.
    pub written: Vec<(String, Vec<u32>, Vec<RejectedRows>)>,
    /// Whether some table was not written, and whether it may have the rows nonetheless.
    pub is_partial: bool,
    pub is_uncertain: bool,
}

impl RoundOutcome {
    /// Returns the outcome for the request with the lines `own`.
    pub fn progress(&self, own: &RequestLines) -> Progress {
        let mut has_rows = false;
        let mut has_rejections = false;
        for (_, lines, rejected) in &self.written {
            has_rows |= !own.rows_in(lines).is_empty();
            has_rejections |= !own_rejections(rejected, lines, own).is_empty();
        }
        if has_rows && !has_rejections && !self.is_partial {
            return Progress { is_complete: true, ..Progress::default() };
        }
        let mut written = BTreeMap::new();
        for (table, lines, rejected) in &self.written {
            written.insert(table.clone(), own_rejections(rejected, lines, own));
        }
        Progress { is_complete: false, written, is_uncertain: self.is_uncertain }
    }
}

impl LaneKey {
    /// Returns the lane of an uncompressed request.
    pub fn new(request: &LineRequest, caller: &Principal) -> LaneKey {
        let mut measurements = BTreeSet::new();
        for line in request.body.split(|byte| *byte == b'\n') {
            let line = line.trim_ascii_start();
            if let Some(last) = line.windows(2).position(|pair| pair[0] != b'\\' && matches!(pair[1], b',' | b' ')) {
                measurements.insert(xxh3_64(&line[..=last]));
            }
        }
        let token = caller.token().map(|token| TokenKind {
            team: token.team.clone(),
            role: token.role,
            tables: token.tables.clone(),
            belongs_to_sensors: token.belongs_to_sensors(),
        });
        LaneKey { token, precision: request.precision, source: request.source.clone(), measurements }
    }
}

impl<R> Default for Lanes<R> {
    fn default() -> Lanes<R> {
        Lanes(Mutex::default())
    }
}

impl<R> Lanes<R> {
    /// Waits until a request of this size has the turn or was in a round. Returns `None` if that round was cancelled.
    pub async fn join(self: &Arc<Self>, key: LaneKey, request: R, bytes: usize) -> Option<Signal<R>> {
        let key = Arc::new(key);
        let signal = match self.0.lock().entry(Arc::clone(&key)) {
            Entry::Vacant(lane) => {
                lane.insert(VecDeque::new());
                None
            }
            Entry::Occupied(lane) => {
                let (reply, signal) = oneshot::channel();
                lane.into_mut().push_back(Waiter { request, bytes: bytes.max(REQUEST_BYTES_MIN), reply });
                Some(signal)
            }
        };
        match signal {
            Some(signal) => signal.await.ok(),
            None => Some(Signal::Turn(Turn { lanes: Arc::clone(self), key })),
        }
    }
}

impl<R> Turn<R> {
    /// Returns the waiting requests that fit in a round. Keeps the turn only if that is all of them, because the next
    /// round gains nothing by waiting otherwise.
    pub fn start_round(self) -> (Vec<Waiter<R>>, Option<Turn<R>>) {
        let mut lanes = self.lanes.0.lock();
        let waiting = lanes.get_mut(&self.key).expect("a lane exists during its turn");
        let mut bytes = 0;
        let first_excess = waiting.iter().position(|waiter| {
            bytes += waiter.bytes;
            bytes > ROUND_TEXT_BYTES_MAX
        });
        let count = first_excess.unwrap_or(waiting.len());
        let round = Vec::from_iter(waiting.drain(..count));
        drop(lanes);
        (round, first_excess.is_none().then_some(self))
    }
}

impl<R> Drop for Turn<R> {
    fn drop(&mut self) {
        let mut lanes = self.lanes.0.lock();
        while let Some(next) = lanes.get_mut(&self.key).and_then(VecDeque::pop_front) {
            if !next.reply.is_closed() {
                // If the request is cancelled just now, its turn is dropped here, which needs the lock.
                drop(lanes);
                let turn = Turn { lanes: Arc::clone(&self.lanes), key: Arc::clone(&self.key) };
                let _ = next.reply.send(Signal::Turn(turn));
                return;
            }
        }
        lanes.remove(&self.key);
    }
}

impl<R> Waiter<R> {
    pub fn reply(self, progress: Progress) {
        // The request may have been cancelled.
        let _ = self.reply.send(Signal::Done(progress));
    }
}

/// Runs `work`, and keeps the turn until that ends or has taken [`TURN_TIME_MAX`].
pub async fn during_turn<R, F: Future + Unpin>(turn: Option<Turn<R>>, mut work: F) -> F::Output {
    if turn.is_some()
        && let Ok(output) = tokio::time::timeout(TURN_TIME_MAX, &mut work).await
    {
        return output;
    }
    drop(turn);
    work.await
}

/// Returns the rejected rows of the request with the lines `own`, by their positions in that request. `lines` has the
/// line of each row of the table in the round.
fn own_rejections(rejected: &[RejectedRows], lines: &[u32], own: &RequestLines) -> Vec<RejectedRows> {
    let own_rows = own.rows_in(lines);
    let own_rows = to_u32(own_rows.start)..to_u32(own_rows.end);
    let mut parts = Vec::new();
    for part in rejected {
        let rows = part.rows.iter().copied().filter(|row| own_rows.contains(row));
        let rows = Vec::from_iter(rows.map(|row| row - own_rows.start));
        if !rows.is_empty() {
            parts.push(RejectedRows { rows, reason: part.reason.clone() });
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{BoxFuture, pending};
    use overlay_cluster::tokens::AccessToken;

    use super::*;
    use crate::write::permissions::tests::token;

    type Joined<'a> = BoxFuture<'a, Option<Signal<usize>>>;

    fn key(text: &'static str) -> LaneKey {
        key_of(text, &Principal::Operator)
    }

    fn key_of(text: &'static str, caller: &Principal) -> LaneKey {
        let source = Source::default();
        let request = LineRequest { body: text.into(), is_gzip: false, precision: Precision::SECOND, source };
        LaneKey::new(&request, caller)
    }

    fn turn(joined: impl Future<Output = Option<Signal<usize>>>) -> Turn<usize> {
        let Some(Some(Signal::Turn(turn))) = joined.now_or_never() else { panic!("the request has no turn") };
        turn
    }

    fn waiting(lanes: &Arc<Lanes<usize>>, request: usize) -> Joined<'_> {
        let mut joined = lanes.join(key("a v=1"), request, 1).boxed();
        assert!((&mut joined).now_or_never().is_none());
        joined
    }

    #[test]
    fn lane_depends_on_the_set_of_measurements() {
        assert!(key("a,s=x v=1\nb v=1\n") == key("b,s=y w=2\n a v=3\na v=4"));
        assert!(key("a v=1") != key("a v=1\nb v=1"));
        assert!(key("a\\ b v=1") != key("a\\ c v=1"));
    }

    #[test]
    fn tokens_share_a_lane_only_with_the_same_team_and_permissions() {
        let lane = |token: AccessToken| key_of("a v=1", &Principal::Token(token));
        assert!(lane(token("a")) == lane(token("b")));
        assert!(lane(AccessToken { role: AccessRole::Admin, ..token("a") }) != key("a v=1"));
        for other in [
            AccessToken { team: "other".into(), ..token("b") },
            AccessToken { role: AccessRole::Write, ..token("b") },
            AccessToken { tables: TableScope::new(["a".to_owned()].into()).unwrap(), ..token("b") },
            AccessToken { is_for_sensors: true, ..token("b") },
        ] {
            assert!(lane(token("a")) != lane(other));
        }
    }

    #[test]
    fn waiting_requests_form_a_round_up_to_its_limit() {
        let lanes = Arc::new(Lanes::default());
        let capacity = ROUND_TEXT_BYTES_MAX / REQUEST_BYTES_MIN;
        let first = turn(lanes.join(key("a v=1"), 0, 1));
        let mut others = VecDeque::from_iter((0..capacity + 3).map(|request| waiting(&lanes, request)));
        drop(turn(lanes.join(key("b v=1"), 0, 1)));
        drop(first);

        let (round, kept) = turn(others.pop_front().unwrap()).start_round();
        assert!(round.iter().map(|waiter| waiter.request).eq(1..=capacity));
        assert!(kept.is_none());
        let (last_round, kept) = turn(others.remove(capacity).unwrap()).start_round();
        assert_eq!((last_round.len(), kept.is_some()), (1, true));

        round.into_iter().for_each(|waiter| waiter.reply(Progress::default()));
        assert!(matches!(others.pop_front().unwrap().now_or_never(), Some(Some(Signal::Done(_)))));
        drop(last_round);
        assert!(matches!(others.pop_back().unwrap().now_or_never(), Some(None)));
        drop(kept);
        assert!(lanes.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_and_cancelled_requests_pass_the_turn_on() {
        let lanes = Arc::new(Lanes::default());
        let mut slow = during_turn(Some(turn(lanes.join(key("a v=1"), 0, 1))), pending::<()>()).boxed();
        let [cancelled_before, cancelled_after, mut last] = [1, 2, 3].map(|request| waiting(&lanes, request));
        drop(cancelled_before);
        assert!(tokio::time::timeout(2 * TURN_TIME_MAX, &mut slow).await.is_err());
        assert!((&mut last).now_or_never().is_none());
        drop(cancelled_after);
        drop(turn(last));
        assert!(lanes.0.lock().is_empty());
    }

    #[test]
    fn request_gets_only_its_own_rejections() {
        let part = |rows: &[u32], reason: &str| RejectedRows { rows: rows.to_vec(), reason: reason.to_owned() };
        let rejected = [part(&[0, 3, 4], "x"), part(&[1], "y")];
        let lines = [1, 2, 4, 6, 7];
        let own = |numbers| RequestLines { numbers, has_timestamps: false };
        assert_eq!(own_rejections(&rejected, &lines, &own(1..4)), [part(&[0], "x"), part(&[1], "y")]);
        assert_eq!(own_rejections(&rejected, &lines, &own(4..7)), [part(&[1], "x")]);
        assert!(own_rejections(&rejected, &lines, &own(8..9)).is_empty());

        let written = vec![("a".to_owned(), lines.to_vec(), rejected.to_vec())];
        let outcome = RoundOutcome { written, ..RoundOutcome::default() };
        assert_eq!([4..6, 4..7, 8..9].map(|numbers| outcome.progress(&own(numbers)).is_complete), [true, false, false]);
        assert!(!RoundOutcome { is_partial: true, ..outcome }.progress(&own(4..6)).is_complete);
    }
}
