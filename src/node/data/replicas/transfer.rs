//! Copies on their way between nodes, over the links of the overlay, in pieces.
//!
//! A piece waits for its turn as work that nobody has a claim on, so that queries come first. What was received stays
//! when a source or a link fails: the next one is asked for the rest.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_cluster::routing::Announcement;
use overlay_cluster::routing::path::{Path, shortest};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::plural::plural;
use overlay_ingest::{CopyHead, PartitionCopy};
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::share::{Flow, Share};
use overlay_transport::services::{CopyPiece, CopyStream, FetchRequest};

use super::super::local_datasets::HostData;
use super::super::uploads::Uploads;
use super::set_aside;
use crate::node::runtime::context::NodeContext;
use crate::node::runtime::environment::Threads;
use crate::rpc::peer_link::PeerLinks;

/// A few milliseconds of a fast link, and a second of one with 2 Mbit/s.
const PIECE_BYTES: usize = 256 << 10;
/// How long a piece may take; the first one also takes reading the file, or a day of CSV.
const PIECE_TIMEOUT: Duration = Duration::from_secs(20);
/// Copies that this node hands out or passes on at the same time. Each may be held in memory.
const GIVEN_MAX: usize = 8;

/// Work that has no claim: it is done in the order of its arrival.
const SHARE: Share = Share { flow: Flow(None), client: 0, query: QueryId(0), weight: 0 };

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum Unobtainable {
    #[error(transparent)]
    Here(#[from] overlay_ingest::Error),
    #[error("{0}")]
    Elsewhere(Failure),
}

/// Hands copies out, and gets them.
pub struct CopyExchange {
    pub node: Arc<NodeContext>,
    pub links: Arc<PeerLinks>,
    /// Of a node that holds none, nothing.
    pub data: Option<Arc<HostData>>,
    /// What clients have sent to this node.
    pub uploads: Arc<Uploads>,
    pub pool: CpuPool,
    pub threads: Threads,
    /// Copies that are handed out to nodes, or passed on.
    pub given: Arc<AtomicUsize>,
    /// The same for clients, who keep no node from its copies.
    pub downloaded: Arc<AtomicUsize>,
}

impl CopyExchange {
    /// Hands a copy out, or passes on what a node behind this one hands out.
    pub async fn give(&self, request: FetchRequest) -> Result<CopyStream, Failure> {
        let me = self.node.me();
        let permit = self.permit(&self.given)?;
        let pieces = match request.path.next_after(me) {
            _ if request.path.holder() == me => return self.own(request, permit).await,
            Some(next) => match self.links.get(next) {
                Some(link) => link.fetch(request, PIECE_TIMEOUT).await?,
                None => return Err(self.node.fail(Reason::NoLink, format!("no link to {next}"))),
            },
            None => return Err(self.node.fail(Reason::Malformed, format!("{me} is not on the path {}", request.path))),
        };
        Ok(until_the_end(pieces, permit))
    }

    async fn own(&self, request: FetchRequest, permit: Permit) -> Result<CopyStream, Failure> {
        if request.confirm_only {
            // A node that has stopped serving a partition may be about to delete it, and must not vouch for it.
            let is_served = || self.node.membership.holders(&request.partition).contains(self.node.me());
            return match self.verify(request.partition).await > 0 && is_served() {
                true => Ok(stream::empty().boxed()),
                false => Err(self.no_copy("it has no valid replica in service")),
            };
        }
        // The permit goes with the work, which goes on when whoever asked has lost patience.
        let (copy, permit) = self.copy_here(request.partition, permit).await?;
        let copy = copy.ok_or_else(|| self.no_copy("it is not here"))?;
        Ok(self.in_pieces(copy, request.offset, permit))
    }

    /// A copy from this node's own files.
    async fn copy_here(&self, id: PartitionId, permit: Permit) -> Result<(Option<PartitionCopy>, Permit), Failure> {
        let (uploads, data) = (Arc::clone(&self.uploads), self.data.clone());
        let copied = self.threads.blocking(move || {
            let sent = uploads.copy(&id);
            let copy = match (sent, data) {
                (Ok(None), Some(data)) => data.copy(&id),
                (sent, _) => sent,
            };
            (copy, permit)
        });
        let (copy, permit) = copied.await.map_err(|error| self.no_copy(&error.to_string()))?;
        Ok((copy.map_err(|error| self.no_copy(&error.to_string()))?, permit))
    }

    /// Streams a partition to a client.
    pub async fn hand_out(&self, id: PartitionId) -> Result<CopyStream, Failure> {
        let (copy, permit) = self.read_with(id, self.permit(&self.downloaded)?).await?;
        Ok(self.in_pieces(copy, 0, permit))
    }

    /// Reads a partition from this node's disk, or else from another node.
    pub async fn read(&self, id: PartitionId) -> Result<PartitionCopy, Failure> {
        // Writes read one partition at a time, and must not wait for clients that download.
        self.read_with(id, self.permit(&Arc::default())?).await.map(|(copy, _)| copy)
    }

    async fn read_with(&self, id: PartitionId, permit: Permit) -> Result<(PartitionCopy, Permit), Failure> {
        match self.copy_here(id, permit).await? {
            (Some(copy), permit) => Ok((copy, permit)),
            (None, permit) => Ok((self.fetch(id).await?, permit)),
        }
    }

    /// Returns whether a partition is placed on enough nodes and each has just verified its replica on disk.
    /// Announcements are not evidence enough: they can be seconds old, and do not show a damaged file.
    pub async fn is_confirmed_at_holders(&self, id: PartitionId) -> bool {
        let (membership, me) = (&self.node.membership, self.node.me());
        let holders = membership.placement().and_then(|placement| placement.holders.get(&id).cloned());
        let Some(holders) = holders.filter(|holders| membership.is_held_by_all(&id, holders)) else { return false };
        if holders.len() < membership.replicas_required(&holders[0]) {
            return false;
        }
        let graph = membership.with_announcements(|said| said.graph());
        for holder in &holders {
            let path = match holder == me {
                true => Path::try_from(vec![me.clone()]).ok(),
                false => shortest(&graph, me, holder, &|_| false, &BTreeSet::new()),
            };
            let Some(path) = path else { return false };
            if self.give(FetchRequest { path, partition: id, offset: 0, confirm_only: true }).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Returns whether this node may delete its replica. It must have stopped serving the partition before it asks the
    /// holders, so two nodes that follow different placements cannot each rely on the other's replica.
    pub async fn is_spare(&self, id: PartitionId) -> bool {
        let membership = &self.node.membership;
        let is_released = || membership.is_held_elsewhere(&id) && !membership.holders(&id).contains(self.node.me());
        is_released() && self.is_confirmed_at_holders(id).await && is_released()
    }

    fn in_pieces(&self, copy: PartitionCopy, offset: u64, permit: Permit) -> CopyStream {
        let head = copy.head().text();
        let file = Bytes::from(copy.into_file());
        let begin = usize::try_from(offset).unwrap_or(usize::MAX).min(file.len());
        let pool = self.pool.clone();
        let pieces = stream::unfold((Some(head), begin), move |(head, begin)| {
            let (pool, file) = (pool.clone(), file.clone());
            async move {
                if head.is_none() && begin == file.len() {
                    return None;
                }
                let _turn = pool.turn(&SHARE).await;
                let end = file.len().min(begin + PIECE_BYTES);
                Some((Ok(CopyPiece { head, file: file.slice(begin..end) }), (None, end)))
            }
        });
        until_the_end(pieces.boxed(), permit)
    }

    fn permit(&self, of: &Arc<AtomicUsize>) -> Result<Permit, Failure> {
        Permit::take(of).ok_or_else(|| self.no_copy(&format!("{GIVEN_MAX} are on their way")))
    }

    fn no_copy(&self, why: &str) -> Failure {
        self.node.fail(Reason::NoCopy, format!("{} cannot give a copy: {why}", self.node.me()))
    }

    /// Sees to it that a copy is in this node's folder: from the data set on this host, or from another node.
    pub async fn obtain(&self, id: PartitionId) -> Result<(), Unobtainable> {
        let Some(data) = self.data.clone() else {
            return Err(Unobtainable::Elsewhere(self.no_copy("it holds no data")));
        };
        let interrupted = |error: tokio::task::JoinError| Unobtainable::Elsewhere(self.no_copy(&error.to_string()));
        let (here, uploads) = (Arc::clone(&data), Arc::clone(&self.uploads));
        let copied = move || match uploads.copy(&id) {
            Ok(None) => here.copy_of_sets(&id),
            sent => sent,
        };
        let copy = match self.threads.blocking(copied).await.map_err(interrupted)? {
            Ok(Some(copy)) => copy,
            Ok(None) => self.fetch(id).await.map_err(Unobtainable::Elsewhere)?,
            Err(error) => {
                // Who wants the copy says so once.
                tracing::debug!(%error, "no copy can be made from this host's files");
                self.fetch(id).await.map_err(Unobtainable::Elsewhere)?
            }
        };
        self.threads.blocking(move || data.copies().keep(&copy)).await.map_err(interrupted)??;
        Ok(())
    }

    /// Reads this node's copy whole, and sets it aside if it is damaged. Gives its bytes; 0 if there is no whole one.
    pub async fn verify(&self, id: PartitionId) -> u64 {
        let Some(data) = self.data.clone() else { return 0 };
        let verified = self.threads.blocking(move || match data.copies().verify(&id) {
            Ok(bytes) => bytes,
            Err(error) => {
                if error.is_damage() {
                    set_aside(data.copies(), &id, &error);
                }
                0
            }
        });
        // Else the process ends.
        verified.await.unwrap_or(0)
    }

    /// On somebody's word: checks this node's copy, or makes one. Gives whether it made one.
    pub async fn replicate(&self, id: PartitionId) -> Result<bool, Failure> {
        let _permit = self.permit(&self.downloaded)?;
        let team = self.node.membership.member().team;
        if self.node.membership.catalog().entry(&id).is_none_or(|entry| entry.team != team) {
            return Err(self.node.fail(Reason::NoCopy, format!("{id} is no partition of team {team}")));
        }
        if self.node.membership.is_held_elsewhere(&id) {
            return Err(self
                .node
                .fail(Reason::NoCopy, format!("{id} has all its copies, on other nodes; see replicas")));
        }
        if self.verify(id).await > 0 {
            return Ok(false);
        }
        match self.obtain(id).await {
            Ok(()) => Ok(true),
            Err(Unobtainable::Elsewhere(failure)) => Err(failure),
            Err(Unobtainable::Here(error)) => Err(self.node.fail(Reason::Storage, error.to_string())),
        }
    }

    /// On somebody's word: removes this node's copy, once another node has sent a whole one; where one is still needed
    /// here, that takes its place in the same step. Gives whether there was one.
    pub async fn delete(&self, id: PartitionId) -> Result<bool, Failure> {
        let Some(data) = self.data.clone().filter(|data| data.copies().get(&id).is_some()) else { return Ok(false) };
        let _permit = self.permit(&self.downloaded)?;
        let last = |why| self.node.fail(Reason::NoCopy, format!("this copy of {id} may be the last, and stays: {why}"));
        let theirs = self.fetch(id).await.map_err(last)?;
        // Two holders that are told at the same time have each seen the other's.
        let is_spare = self.is_spare(id).await;
        let done = self
            .threads
            .blocking(move || if is_spare { data.copies().remove(&id) } else { data.copies().keep(&theirs) });
        let failed = |error: &dyn std::fmt::Display| self.node.fail(Reason::Storage, error.to_string());
        done.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        Ok(true)
    }

    /// The copy of another node.
    async fn fetch(&self, id: PartitionId) -> Result<PartitionCopy, Failure> {
        let mut received = None;
        let mut last = self.no_copy("no other node that can be reached has it");
        for path in self.sources(&id) {
            match self.fetch_over(&path, id, &mut received).await {
                Ok(copy) => {
                    tracing::info!(partition = %id, %path, bytes = copy.file().len(), "copied");
                    return Ok(copy);
                }
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }

    /// Paths to those that have it: first to who holds it, then to who has the files of its day; the shorter first.
    fn sources(&self, id: &PartitionId) -> Vec<Path> {
        let me = self.node.me();
        self.node.membership.with_announcements(|said| {
            let graph = said.graph();
            let knows = |said: &Announcement| {
                said.known.iter().any(|known| known.binary_search_by_key(id, |known| known.id).is_ok())
            };
            let others = said.iter().filter(|said| said.origin != *me);
            let mut found: Vec<(bool, usize, Path)> = others
                .map(|said| (said.holds.binary_search(id).is_ok() || said.copies.binary_search(id).is_ok(), said))
                .filter(|(holds, said)| *holds || knows(said))
                .filter_map(|(holds, said)| {
                    let path = shortest(&graph, me, &said.origin, &|_| false, &BTreeSet::new())?;
                    Some((!holds, path.hops(), path))
                })
                .collect();
            found.sort();
            found.into_iter().map(|(_, _, path)| path).collect()
        })
    }

    /// Goes on with what was received; a source whose file is another one begins anew.
    async fn fetch_over(
        &self,
        path: &Path,
        id: PartitionId,
        received: &mut Option<PartialCopy>,
    ) -> Result<PartitionCopy, Failure> {
        let next = path.next_after(self.node.me()).ok_or_else(|| self.no_copy("the path ends here"))?;
        let link = self.links.get(next).ok_or_else(|| self.node.fail(Reason::NoLink, format!("no link to {next}")))?;
        let offset = received.as_ref().map_or(0, |received| received.file.len() as u64);
        let request = FetchRequest { path: path.clone(), partition: id, offset, confirm_only: false };
        let mut pieces = link.fetch(request, PIECE_TIMEOUT).await?;
        while let Some(piece) = pieces.next().await {
            let CopyPiece { head, file } = piece?;
            if let Some(head) = head {
                let head = self.checked_head(&head, id)?;
                let goes_on = received.as_ref().is_some_and(|before| before.head == head);
                if !goes_on {
                    *received = Some(PartialCopy { head, file: Vec::new() });
                    if offset > 0 {
                        return Err(self.damaged("two nodes have different files of one partition"));
                    }
                }
            }
            let Some(received) = received.as_mut() else { return Err(self.damaged("a copy began without its head")) };
            received.file.extend_from_slice(&file);
            if received.file.len() as u64 > received.head.entry().file_bytes {
                break;
            }
        }
        let PartialCopy { head, file } = received.take().ok_or_else(|| self.damaged("a copy had no piece"))?;
        if (file.len() as u64) < head.entry().file_bytes {
            *received = Some(PartialCopy { head, file });
            return Err(self.damaged("a copy broke off"));
        }
        head.with_file(file).map_err(|error| self.damaged(&error.to_string()))
    }

    /// What is known of the copy, if it is the one that is meant.
    fn checked_head(&self, text: &[u8], id: PartitionId) -> Result<CopyHead, Failure> {
        let head = CopyHead::read(text).map_err(|error| self.damaged(&error.to_string()))?;
        let (entry, catalog) = (head.entry(), self.node.membership.catalog());
        let counted = catalog.entry(&id).and_then(|entry| entry.known.stats.as_ref()).map(|stats| stats.rows);
        if entry.id != id || counted.is_some_and(|rows| rows != entry.rows) || entry.file_bytes > DAY_BYTES_MAX {
            let said = format!("{} with {} and {} bytes", entry.id, plural(entry.rows, "row"), entry.file_bytes);
            return Err(self.damaged(&format!("{said} came, where {id} was asked for")));
        }
        Ok(head)
    }

    fn damaged(&self, what: &str) -> Failure {
        self.node.fail(Reason::Damaged, what)
    }
}

fn until_the_end(pieces: CopyStream, permit: Permit) -> CopyStream {
    let held = move |piece| {
        let _permit = &permit;
        piece
    };
    pieces.map(held).boxed()
}

/// What came of a copy so far.
struct PartialCopy {
    head: CopyHead,
    file: Vec<u8>,
}

/// One of the copies that may be on their way.
struct Permit(Arc<AtomicUsize>);

impl Permit {
    fn take(given: &Arc<AtomicUsize>) -> Option<Permit> {
        let taken = given.fetch_update(Ordering::AcqRel, Ordering::Acquire, |n| (n < GIVEN_MAX).then_some(n + 1));
        taken.ok().map(|_| Permit(Arc::clone(given)))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
