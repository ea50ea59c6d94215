//! Plans dropping the rows that are older than a table's retention period. Replica maintenance later deletes the files.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::tables::Retention;
use overlay_core::api::failure::Failure;

use super::rewriter::Rewriter;
use crate::write::transaction::{Plan, Transaction};

/// One pass of expiry.
pub struct Pass<'a> {
    pub plan: Plan<'a>,
    /// The reason why a partition keeps its expired rows. A lost file or a full disk must not keep the others from
    /// expiring.
    pub failure: Option<Failure>,
}

/// Plans `overlay table retain`. The operator vouches for the time, so this also ends a pause.
pub async fn plan_retention<'a>(
    transaction: &Transaction<'a>,
    retention: Option<Retention>,
) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let name = transaction.table();
    let Some(retention) = retention else {
        return Ok(Plan::new(move |catalog, author| catalog.retain(name, None, author)));
    };
    transaction.catalog().check_can_expire(name).map_err(|error| writer.rejection_failure(&error))?;
    let unix_ms = writer.node.membership.confirmed_unix_ms().await?;
    // The command reports the rows that remain, and the next check tries them again.
    Ok(plan_pass(transaction, retention, unix_ms).await?.plan)
}

/// Plans dropping the rows that have expired at `unix_ms`, which a majority must have confirmed.
pub async fn plan_pass<'a>(
    transaction: &Transaction<'a>,
    retention: Retention,
    unix_ms: u64,
) -> Result<Pass<'a>, Failure> {
    let limit_s = retention.limit_s(unix_ms);
    let mut remainders = BTreeMap::new();
    let mut failure = None;
    if let Some(version) = transaction.version()? {
        let rewriter = Rewriter::by_key(&transaction.workspace, &version.schema, None);
        for partition in version.partitions.iter().filter(|old| old.has_rows_before(&version.schema, limit_s)) {
            match rewriter.trim(partition, limit_s).await {
                Ok(remainder) => {
                    remainders.insert(partition.metadata.id, remainder.map(|remainder| remainder.metadata));
                }
                Err(cause) => failure = Some(cause),
            }
        }
    }
    let computed: BTreeSet<_> = remainders.values().flatten().map(|remainder| remainder.id).collect();
    let drops_rows = !remainders.is_empty();
    let name = transaction.table();
    let mut plan =
        Plan::infallible(move |catalog, author| catalog.expire(name, retention, unix_ms, &remainders, author));
    if drops_rows {
        plan = plan.deleting(format!("expired after the retention period of {retention}"));
    }
    Ok(Pass { plan: plan.replicating(computed), failure })
}
