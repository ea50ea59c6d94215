//! Finds the tables on which the views of a table depend.

use overlay_core::TableSchema;
use overlay_core::supporting::{self, SupportingKind};

use super::catalog::TableCatalog;
use super::entry::TableEntry;
use super::error::TableError;

impl TableCatalog {
    /// Returns the kinds of supporting tables that the table `name` has.
    ///
    /// # Errors
    /// Returns [`TableError::Conflict`] if one of them has a conflict.
    pub fn supporting_kinds(&self, name: &str) -> Result<Vec<SupportingKind>, TableError> {
        self.existing_kinds(name, &supporting::KINDS)
    }

    /// Like [`Self::supporting_kinds`], but considers only the `candidates`.
    pub(super) fn existing_kinds(
        &self,
        name: &str,
        candidates: &[SupportingKind],
    ) -> Result<Vec<SupportingKind>, TableError> {
        let mut kinds = Vec::new();
        for &kind in candidates {
            let version = self.get(&kind.table_name(name))?.and_then(TableEntry::current);
            if version.is_some_and(|version| (kind.check)(&version.schema).is_ok()) {
                kinds.push(kind);
            }
        }
        Ok(kinds)
    }

    /// Fails if `name` is a supporting table of a table that exists.
    pub(super) fn check_not_supporting(&self, name: &str) -> Result<(), TableError> {
        match self.current_version(name).and_then(|version| SupportingKind::of(name, &version.schema)) {
            Some((_, network)) if !self.is_absent(network) => {
                Err(TableError::IsSupporting { name: name.to_owned(), network: network.to_owned() })
            }
            _ => Ok(()),
        }
    }

    /// Fails if a declaration takes its sites from the table `name`, and would not find them once that has `schema`.
    /// `None` stands for another name.
    pub(super) fn check_dependents(&self, name: &str, schema: Option<&TableSchema>) -> Result<(), TableError> {
        for (declared, entry) in self.existing_tables() {
            let dependent = entry.current().filter(|version| version.schema.sites_table() == Some(name));
            let Some(declaration) = dependent.and_then(|version| version.schema.declaration.as_ref()) else { continue };
            if schema.is_none_or(|schema| declaration.check_sites(schema).is_err()) {
                return Err(TableError::DescribesSites { name: name.to_owned(), declared: declared.to_owned() });
            }
        }
        Ok(())
    }
}
