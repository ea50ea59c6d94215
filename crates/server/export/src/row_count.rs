//! Compares the listed partitions of a table with a query, which accounts for all of its rows.

use overlay_client::Client;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::{Footer, UnassignedDays};

/// Counts the rows of a table with a query, whose result has one row if there are `expected` rows, and otherwise none.
pub async fn count_rows(
    client: &Client,
    name: &str,
    expected: u64,
    allow_partial: bool,
) -> Result<Option<Footer>, Failure> {
    let query = QueryKind::Sql(format!("SELECT count(*) FROM \"{name}\" HAVING count(*) = {expected}"));
    let mut reader = client.open(QuerySpec { allow_partial, ..QuerySpec::new(query) }).await?;
    while reader.next().await.transpose()?.is_some() {}
    Ok(reader.footer().cloned())
}

/// Checks that the listed partitions of a configured table are all that it has, and returns its unassigned days. The
/// list shows only what nodes have reported so far, whereas a query verifies its coverage.
pub async fn check_complete(client: &Client, name: &str, listed_rows: u64) -> Result<Vec<UnassignedDays>, Failure> {
    let footer = count_rows(client, name, listed_rows, false).await?;
    match footer.filter(|footer| footer.rows == 1) {
        Some(footer) => Ok(footer.coverage.unassigned_days),
        None => Err(Failure::new(
            Reason::NotSynchronized,
            format!("nodes are still loading table {name:?}; try again later"),
        )),
    }
}
