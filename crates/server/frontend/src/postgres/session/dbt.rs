//! The temporary tables in which dbt collects the new rows of an incremental model.
//!
//! All sessions share the names of tables, so these are ordinary tables that their session drops when it ends. That is
//! safe only for dbt's names, which end with the time. Other temporary tables are rejected.

use super::Session;
use crate::postgres::error::{self, Error, Result};
use crate::postgres::statement::{texts, tokenize};

/// A part of the name of each such table.
pub const NAME_MARK: &str = "__dbt_tmp";
/// The maximum number of such tables of a session. dbt creates one for a model, and then disconnects.
const TABLES_MAX: usize = 16;

impl Session<'_> {
    /// Executes a write that may create a temporary table, and returns its completion tag.
    pub(super) async fn write_for_dbt(&mut self, sql: &str) -> Result<String> {
        let tokens = tokenize(sql)?;
        let is_temporary =
            matches!(texts(&tokens)[..], ["create", "temporary", "table", name, "as", ..] if name.contains(NAME_MARK));
        if !is_temporary {
            return self.write(sql).await;
        }
        if self.temporary_tables.len() >= TABLES_MAX {
            let message = format!("the session has {TABLES_MAX} temporary tables; connect again");
            return Err(Error::new(error::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let create = format!("CREATE {}", &sql[tokens[2].bytes.start..]);
        let tag = self.write(&create).await?;
        self.temporary_tables.push(sql[tokens[3].bytes.clone()].to_owned());
        Ok(tag)
    }

    /// Drops the session's temporary tables. Unlike other writes, this continues after the client has left.
    pub(super) async fn drop_temporary_tables(&mut self) -> Result<()> {
        while let Some(name) = self.temporary_tables.pop() {
            let principal = self.login.authorize().await?;
            let query = self.query_spec(&principal, &format!("DROP TABLE IF EXISTS {name}"))?;
            let spec = principal.permit_write(principal.restrict_query(query))?;
            let client = self.client_name();
            self.login.server.service.execute(spec, &client).await?;
        }
        Ok(())
    }
}
