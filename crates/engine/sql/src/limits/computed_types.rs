//! Limits the types that a statement computes.
//!
//! Each query in a chain can wrap a column of the previous one, as `[x]` does, or double its type, as `(x, x)` does. The
//! text does not show the result, so it is checked for each table in `FROM` as soon as that has been planned. Readers of
//! Arrow refuse types of more than about 60 levels.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::LogicalPlan;
use overlay_functions::sql_error;

use crate::rejection::{LIST_ITEMS_MAX, SQL_NESTING_MAX, SqlRejection};
use crate::syntax::column_scope::strip_position_tag;

/// Rejects a schema with a type that is too deep or has too many parts.
pub(crate) fn check(schema: &DFSchema) -> Result<(), SqlRejection> {
    match schema.fields().iter().find(|field| count_parts(field.data_type(), SQL_NESTING_MAX, &mut 0).is_none()) {
        Some(field) => Err(SqlRejection::TypeTooLarge(strip_position_tag(field.name()).to_owned())),
        None => Ok(()),
    }
}

/// Like [`check`], within DataFusion's planner.
pub(crate) fn check_relation(plan: &LogicalPlan) -> Result<()> {
    check(plan.schema()).map_err(|rejection| sql_error!(ProgramLimitExceeded, "{rejection}"))
}

/// Adds the parts of a type to `parts`. Returns `None` as soon as a limit is exceeded.
fn count_parts(data_type: &DataType, levels_left: usize, parts: &mut usize) -> Option<()> {
    *parts += 1;
    if *parts > LIST_ITEMS_MAX {
        return None;
    }
    let mut add = |inner: &DataType| count_parts(inner, levels_left.checked_sub(1)?, parts);
    match data_type {
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => add(item.data_type()),
        DataType::RunEndEncoded(ends, values) => add(ends.data_type()).and_then(|()| add(values.data_type())),
        DataType::Dictionary(keys, values) => add(keys).and_then(|()| add(values)),
        DataType::Struct(fields) => fields.iter().try_for_each(|field| add(field.data_type())),
        DataType::Union(fields, _) => fields.iter().try_for_each(|(_, field)| add(field.data_type())),
        _ => Some(()),
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Field;

    use super::*;

    fn is_accepted(data_type: &DataType) -> bool {
        count_parts(data_type, SQL_NESTING_MAX, &mut 0).is_some()
    }

    #[test]
    fn limits_levels_and_parts() {
        let list = |levels| (0..levels).fold(DataType::Int32, |inner, _| DataType::new_list(inner, true));
        assert!(is_accepted(&list(SQL_NESTING_MAX)) && !is_accepted(&list(SQL_NESTING_MAX + 1)));
        let row = |fields| DataType::Struct(vec![Field::new("a", DataType::Int32, true); fields].into());
        assert!(is_accepted(&row(LIST_ITEMS_MAX - 1)) && !is_accepted(&row(LIST_ITEMS_MAX)));
    }
}
