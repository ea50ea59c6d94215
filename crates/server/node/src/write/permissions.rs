//! The access decisions that depend on the catalog or on the effect of a write.

use std::time::Duration;

use overlay_air_quality::reserved_names::{has_views, owner};
use overlay_cluster::tables::{PartitionWrite, TableCatalog, TableEntry, TableVersion};
use overlay_cluster::tokens::{AccessRole, AccessToken, TokenTable};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::table::SchemaError;
use overlay_core::{TableSchema, supporting};
use overlay_membership::context::NodeContext;
use overlay_membership::token_authority::check_valid;
use overlay_transport::authentication::valid_token;
use overlay_transport::principal::Principal;

/// Returns the sender of a write, if its token is valid in this node's replica and covers the table.
pub fn authorize(node: &NodeContext, token_hash: Option<&str>, table: &str) -> Result<Principal, Failure> {
    let Some(hash) = token_hash else { return Ok(Principal::Operator) };
    let tokens = node.membership.tokens().table();
    let caller = Principal::Token(valid_token(&tokens.read(), hash, overlay_host::os::unix_time())?.clone());
    caller.check_table(table).map(|()| caller)
}

/// Like [`authorize`], for the rows of several senders with equal permissions. Returns the first.
pub fn authorize_all(node: &NodeContext, token_hashes: &[String], table: &str) -> Result<Principal, Failure> {
    let caller = authorize(node, token_hashes.first().map(String::as_str), table)?;
    if let Some(first) = caller.token() {
        let tokens = node.membership.tokens().table();
        check_equivalent(&tokens.read(), first, &token_hashes[1..], overlay_host::os::unix_time())?;
    }
    Ok(caller)
}

/// Fails unless each of `hashes` is a token that is valid at the Unix time `now`, with the role and the tables of `first`.
fn check_equivalent(tokens: &TokenTable, first: &AccessToken, hashes: &[String], now: Duration) -> Result<(), Failure> {
    for hash in hashes {
        let token = valid_token(tokens, hash, now)?;
        if token.role != first.role || token.tables != first.tables {
            return Err(Failure::new(Reason::Forbidden, "the tokens of a combined write have different permissions"));
        }
    }
    Ok(())
}

/// Fails if the caller's token is no longer valid. Call it when a majority has confirmed that the tokens are current.
pub fn check_token(node: &NodeContext, caller: &Principal) -> Result<(), Failure> {
    caller.token().map_or(Ok(()), |token| check_valid(node, token))
}

/// Fails if the caller may only append, and the table `name` would hide a view of another table or control its rows.
/// Also fails for a caretaker if the table has sites, because only the token of a device is confined to one.
pub fn check_views_unaffected(
    node: &NodeContext,
    catalog: &TableCatalog,
    caller: &Principal,
    name: &str,
) -> Result<(), Failure> {
    if caller.role() >= AccessRole::Write {
        return Ok(());
    }
    let deny = |reason: String| Err(caller.deny(&format!("write to {name}, which {reason}")));
    // A table has several entries during a conflict.
    let schemas = |table: &str| catalog.entries(table).iter().filter_map(|entry| Some(&entry.current()?.schema));
    if caller.role() == AccessRole::Caretaker && (schemas(name).any(has_views) || has_devices(node, name)) {
        return deny("takes a caretaker's readings only from devices".to_owned());
    }
    // Release 0.2.0 did not reserve this suffix, so such a table may have its writers already.
    let predates_view = name.ends_with("_annual") && catalog.current_version(name).is_some();
    if !predates_view && let Some(table) = owner(name) {
        let is_configured = node.membership.config().datasets.iter().any(|dataset| dataset.table == table);
        let kind = supporting::KINDS.into_iter().find(|kind| name.ends_with(kind.suffix));
        let has_rules = kind.is_some_and(|kind| schemas(name).any(|schema| (kind.check)(schema).is_ok()));
        if is_configured || has_rules || schemas(table).any(has_views) {
            return deny(format!("is reserved for the views of {table}"));
        }
    }
    for (table, entries) in catalog.iter() {
        let mut versions = entries.iter().filter_map(|entry| entry.current());
        if versions.any(|version| version.schema.sites_table() == Some(name)) && table != name {
            return deny(format!("describes the sites of {table}"));
        }
    }
    Ok(())
}

fn has_devices(node: &NodeContext, table: &str) -> bool {
    let tokens = node.membership.tokens().table().read().to_vec();
    tokens.iter().flat_map(|token| &token.device).any(|grant| grant.table == table)
}

/// Like [`check_views_unaffected`], but also rejects a new table that would affect views which are declared later. Line
/// protocol may create such a table, because a device cannot choose another name; `overlay table declare` renames it.
pub fn check_upload_name(
    node: &NodeContext,
    catalog: &TableCatalog,
    caller: &Principal,
    name: &str,
) -> Result<(), Failure> {
    if caller.role() < AccessRole::Write && owner(name).is_some() && catalog.current_version(name).is_none() {
        return Err(caller.deny(&format!("create {name}, whose suffix is reserved for views")));
    }
    check_views_unaffected(node, catalog, caller, name)
}

/// Returns whether the caller is a caretaker, and the table holds flags, calibrations or site edits rather than readings.
pub fn is_caretakers_table(caller: &Principal, name: &str, schema: &TableSchema) -> bool {
    caller.role() == AccessRole::Caretaker && supporting::is_supporting(name, schema)
}

/// Returns whether the caller is a caretaker, and the new table is a supporting table with the standard schema.
pub fn may_caretaker_create(caller: &Principal, name: &str, schema: &TableSchema) -> bool {
    is_caretakers_table(caller, name, schema) && supporting::KINDS.iter().any(|kind| (kind.table)() == *schema)
}

/// Fails if a restricted token would revert a change of a view. An earlier query may have read more than the current one.
pub fn check_undo(caller: &Principal, name: &str, entry: Option<&TableEntry>) -> Result<(), Failure> {
    let changes = entry.into_iter().flat_map(|entry| &entry.history.changes);
    let mut earlier = changes.filter_map(|change| change.before.as_ref()?.schema.as_ref());
    if caller.is_restricted() && earlier.any(|schema| schema.is_view()) {
        return Err(caller.deny(&format!("restore an earlier query of the view {name}")));
    }
    Ok(())
}

/// Returns the schema after an append. A caller that may only append does not decide how later files are read.
pub fn permitted_schema(
    caller: &Principal,
    table: &TableSchema,
    incoming: &TableSchema,
) -> Result<TableSchema, SchemaError> {
    // The incoming schema may have been derived from the table before its declaration was removed.
    let merged = table.merged_with(&incoming.with_declaration(None)?)?;
    if caller.role() >= AccessRole::Write {
        Ok(merged)
    } else {
        merged.with_reader_options(table.reader_options.clone())
    }
}

/// Returns the schema of a table that is created or replaced. It keeps the declaration of `replaced` if that fits.
pub fn replacing_schema(
    caller: &Principal,
    replaced: Option<&TableVersion>,
    incoming: &TableSchema,
) -> Result<TableSchema, Failure> {
    if caller.role() < AccessRole::Write && incoming.declaration.is_some() {
        return Err(caller.deny("declare a table"));
    }
    let replaced = replaced.map(|version| &version.schema);
    // The views reveal the columns of that table.
    if let Some(sites) = incoming.sites_table()
        && replaced.is_none_or(|replaced| replaced.declaration != incoming.declaration)
    {
        caller.check_table(sites)?;
    }
    let declaration = incoming.declaration.as_deref().or(replaced.and_then(|schema| schema.declaration.as_deref()));
    Ok(incoming.with_declaration(declaration).unwrap_or_else(|_| incoming.clone()))
}

/// Fails if the caller may only append, and the planned `write` would update rows or add columns to the table `name`.
/// Widening a type is permitted: it changes no value, and a sensor's first fraction must not be refused.
pub fn check_effect(
    caller: &Principal,
    name: &str,
    current: Option<&TableVersion>,
    write: &PartitionWrite,
) -> Result<(), Failure> {
    if caller.role() >= AccessRole::Write {
        Ok(())
    } else if current.is_some_and(|version| version.schema.columns.len() != write.schema.columns.len()) {
        Err(caller.deny(&format!("change the columns of {name}")))
    } else if write.written.updated > 0 {
        Err(caller.deny(&format!("update {} of {name}", plural(write.written.updated, "existing row"))))
    } else {
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use overlay_core::api::table_scope::TableScope;

    use super::*;

    /// Returns a valid append token for all tables.
    pub fn token(hash: &str) -> AccessToken {
        AccessToken {
            is_revoked: false,
            hash: hash.to_owned(),
            name: hash.to_owned(),
            team: "all".into(),
            role: AccessRole::Append,
            created_s: 0,
            expires_s: None,
            tables: TableScope::default(),
            device: None,
            person: None,
            is_for_sensors: false,
        }
    }

    #[test]
    fn every_token_of_a_combined_write_is_checked() {
        let tables = TableScope::new(["other".to_owned()].into()).unwrap();
        for (last, expected) in [
            (token("c"), None),
            (token("unrelated"), Some(Reason::AccessToken)),
            (AccessToken { is_revoked: true, ..token("c") }, Some(Reason::AccessToken)),
            (AccessToken { expires_s: Some(1), ..token("c") }, Some(Reason::AccessToken)),
            (AccessToken { role: AccessRole::Read, ..token("c") }, Some(Reason::Forbidden)),
            (AccessToken { tables, ..token("c") }, Some(Reason::Forbidden)),
        ] {
            let mut tokens = TokenTable::default();
            tokens.merge([token("b"), last]);
            let hashes = ["b".to_owned(), "c".to_owned()];
            let outcome = check_equivalent(&tokens, &token("a"), &hashes, Duration::from_secs(1));
            assert_eq!(outcome.err().and_then(|failure| failure.reason), expected);
        }
    }
}
