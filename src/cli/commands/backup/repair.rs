//! `overlay restore --repair`: replaces the files that the cluster cannot read by their copies in a backup.

use overlay_client::Client;
use overlay_cluster::tables::{Origin, TableEntry};
use overlay_core::plural::plural;
use overlay_export::archive::Archive;
use overlay_export::repair::{fill_gap, is_readable, replace};

use crate::cli::error::{CliError, Exit, to_cli_error};

const NOT_IN_BACKUP: &str = "the backup has no intact copy of this version; see docs/operate/backup.md#repair";

/// Counts the partitions that the cluster could not read.
#[derive(Default)]
pub struct Outcome {
    pub repaired: usize,
    pub lost: usize,
}

/// Repairs all tables, or only `table`.
pub async fn run(client: &Client, archive: &Archive, table: Option<&str>) -> Result<Exit, CliError> {
    let mut entries = client.list_for_write().await.map_err(to_cli_error(client))?;
    if let Some(table) = table {
        entries.retain(|(name, _)| name == table);
        if entries.is_empty() {
            let message = format!("table {table:?} does not exist");
            return Err(CliError::new(Exit::USAGE, message).hint("to restore it, omit --repair"));
        }
    }
    let mut total = Outcome::default();
    for (name, entry) in &entries {
        let outcome = repair_table(client, archive, name, entry).await?;
        total.repaired += outcome.repaired;
        total.lost += outcome.lost;
    }
    println!("repaired {}", plural(total.repaired, "partition"));
    Ok(if total.lost == 0 { Exit::OK } else { Exit::PARTIAL })
}

/// Reads every partition of a table, which makes the nodes notice corrupt files, and repairs those that fail.
pub async fn repair_table(
    client: &Client,
    archive: &Archive,
    name: &str,
    entry: &TableEntry,
) -> Result<Outcome, CliError> {
    let mut outcome = Outcome::default();
    // Nodes rebuild the replicas of a configured table from its files.
    if entry.origin == Origin::Configured {
        return Ok(outcome);
    }
    for partition in entry.current_partitions() {
        let id = partition.metadata.id;
        if is_readable(client, id).await.map_err(to_cli_error(client))? {
            continue;
        }
        let subject = format!("{} of {name} from {}", plural(partition.rows(), "row"), id.date_label());
        let problem = match archive.read_partition(id).await {
            Ok(replica) if replace(client, &replica).await.map_err(to_cli_error(client))? => {
                eprintln!("repaired {subject}");
                outcome.repaired += 1;
                continue;
            }
            Ok(_) => "no node serves the uploaded file yet; see `overlay doctor`",
            Err(_) => NOT_IN_BACKUP,
        };
        eprintln!("cannot repair {subject} (partition {id}): {problem}");
        outcome.lost += 1;
    }
    for id in entry.closed_logs.iter().filter_map(|gap| gap.partition) {
        let subject = format!("the gap in {name} from {}", id.date_label());
        let problem = match archive.read_partition(id).await {
            Ok(replica) if fill_gap(client, &replica).await.map_err(to_cli_error(client))? => {
                eprintln!("repaired {subject}");
                outcome.repaired += 1;
                continue;
            }
            Ok(_) => "the Leader has not added the uploaded rows yet; see `overlay doctor`",
            Err(_) => NOT_IN_BACKUP,
        };
        eprintln!("cannot repair {subject} (partition {id}): {problem}");
        outcome.lost += 1;
    }
    Ok(outcome)
}
