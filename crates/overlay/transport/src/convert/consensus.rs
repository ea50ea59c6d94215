//! Wire representation of votes.

use overlay_cluster::consensus::{Accepted, Ballot, Change, Ledger, Position, Standing, Vote};
use overlay_core::api::failure::Failure;

use super::membership::wire_code;
use super::table::COUNTER_MAX;
use super::{Wire, message, representation, required};
use crate::grpc_status::malformed;
use crate::wire;

const STANDINGS: [Standing; 3] = [Standing::Blank, Standing::Recovering, Standing::Intact];

message! { Vote as wire::Vote { process, ledger, is_stored, admitted } }
message! { Ledger as wire::Ledger { promised, position, accepted, standing, cluster } checked by check_ledger }
message! { Ballot as wire::Ballot { round, process } }
message! { Position as wire::Position { epoch, index, voters } }
required!(Ledger as wire::Ledger, "a vote has no ledger");
required!(Ballot as wire::Ballot, "a vote has no ballot");
required!(Position as wire::Position, "a vote has no position");

representation!(Standing as u32, |standing| wire_code(&STANDINGS, &standing), |code| {
    STANDINGS.get(code as usize).copied().ok_or_else(|| malformed(format!("a vote has the unknown standing {code}")))
});

impl Wire<wire::AcceptedChange> for Accepted {
    fn into_wire(self) -> wire::AcceptedChange {
        let ballot = self.ballot.into_wire();
        match self.change {
            Change::Catalog(stamp) => {
                wire::AcceptedChange { ballot, catalog: Some(stamp.into_wire()), voters: Vec::new() }
            }
            Change::Voters(voters) => wire::AcceptedChange { ballot, catalog: None, voters: voters.into_wire() },
        }
    }

    fn from_wire(accepted: wire::AcceptedChange) -> Result<Accepted, Failure> {
        let change = match accepted.catalog {
            Some(stamp) => Change::Catalog(Wire::from_wire(stamp)?),
            None if accepted.voters.is_empty() => return Err(malformed("a vote has an empty proposal")),
            None => Change::Voters(Wire::from_wire(accepted.voters)?),
        };
        Ok(Accepted { ballot: Wire::from_wire(accepted.ballot)?, change })
    }
}

fn check_ledger(ledger: &Ledger) -> Result<(), Failure> {
    let highest = ledger.promised.round.max(ledger.position.epoch).max(ledger.position.index);
    if highest > COUNTER_MAX {
        return Err(malformed(format!("a vote has the implausibly large counter {highest}")));
    }
    if ledger.accepted.as_ref().is_some_and(|accepted| accepted.ballot > ledger.promised) {
        return Err(malformed("a vote has a proposal of a ballot that it has not promised"));
    }
    Ok(())
}
