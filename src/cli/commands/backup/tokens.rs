//! Restores the access tokens of a snapshot, so that devices can write again with the secrets that they have.

use std::collections::{BTreeMap, BTreeSet};

use overlay_client::Client;
use overlay_cluster::tokens::AccessToken;
use overlay_export::archive::Archive;
use overlay_host::os;

use crate::cli::error::{CliError, Exit, to_cli_error};

pub const NOT_SAVED: &str =
    "the snapshot has no access tokens, so devices would need new ones; a backup by an administrator keeps them";

/// The number of tokens in a request, which then stays below the size limit of a message.
const REQUEST_TOKENS_MAX: usize = 1000;

/// Restores the tokens of the snapshot `number` and lists them. Returns `false` if the caller may not do that.
pub async fn restore(
    client: &Client,
    archive: &Archive,
    number: u32,
    saved: Option<Vec<AccessToken>>,
) -> Result<bool, CliError> {
    let Some(mut saved) = saved else {
        eprintln!("note: {NOT_SAVED}");
        return Ok(true);
    };
    let revoked = revoked_after(archive, number).await?;
    for token in &mut saved {
        token.is_revoked |= revoked.contains(&token.hash);
    }
    saved.sort_by(|a, b| a.name.cmp(&b.name));
    for tokens in saved.chunks(REQUEST_TOKENS_MAX) {
        let entries = client.call_leader(|node| node.members().restore_access_tokens(tokens.to_vec())).await;
        let entries = match entries.map_err(to_cli_error(client)) {
            Ok(entries) => entries,
            Err(error) if error.exit == Exit::USAGE => {
                eprintln!("warning: cannot restore the access tokens: {}", error.to_single_line());
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        let by_hash: BTreeMap<&str, &AccessToken> = entries.iter().map(|entry| (entry.hash.as_str(), entry)).collect();
        for token in tokens {
            eprintln!("{}", describe(token, by_hash.get(token.hash.as_str()).copied()));
        }
    }
    Ok(true)
}

/// Returns the hashes of the tokens that the snapshots after `number` list as revoked.
async fn revoked_after(archive: &Archive, number: u32) -> Result<BTreeSet<String>, CliError> {
    let mut revoked = BTreeSet::new();
    let numbers = archive.snapshot_numbers().await.map_err(CliError::from_export)?;
    for later in numbers.into_iter().filter(|later| *later > number) {
        match archive.read_snapshot(Some(later)).await {
            Ok((_, snapshot)) => {
                let tokens = snapshot.tokens.into_iter().flatten();
                revoked.extend(tokens.filter(|token| token.is_revoked).map(|token| token.hash));
            }
            // A corrupt snapshot is a reason to restore an earlier one.
            Err(error) => eprintln!("warning: cannot read the revocations in snapshot {later}: {error}"),
        }
    }
    Ok(revoked)
}

/// Describes what has become of a `saved` token, given its `entry` in the cluster.
fn describe(saved: &AccessToken, entry: Option<&AccessToken>) -> String {
    let subject = format!("the {} token {}", saved.role, saved.name);
    let Some(entry) = entry else {
        return format!("left out {subject}, because a cluster without TLS has only append tokens");
    };
    if let Some(state) = entry.invalid_state(os::unix_time().as_secs()) {
        return format!("{subject} stays {state}");
    }
    let mut line = format!("restored {subject}");
    if entry.name != saved.name {
        line += &format!(" as {}, because its name is in use", entry.name);
    }
    if entry.team != saved.team {
        line += &format!("; it now belongs to team {}", entry.team);
    }
    line
}
