//! Names the output columns that have no alias as PostgreSQL does ("SELECT List" in its manual), because programs read
//! `rows[0].count`.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{DataType, Expr, Ident, Select, SelectItem, Statement, VisitorMut};
use overlay_columnar::postgres_type::PostgresType;

use crate::ast_walk;
use crate::semantics::output_names::inherited_name;
use crate::syntax::column_scope::{POSITION_TAG, normalize_ident};

/// Adds an alias to each column that would be named after its SQL text.
pub fn assign(statement: &mut Statement) {
    let _ = ast_walk::visit_mut(statement, &mut Namer);
}

struct Namer;

impl VisitorMut for Namer {
    type Break = ();

    /// Runs bottom-up, because a subquery is named after its column.
    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for (position, item) in select.projection.iter_mut().enumerate() {
            if let SelectItem::UnnamedExpr(expr) = item
                && inherited_name(expr).is_none()
            {
                let name = own_name(expr).or_else(|| fallback_name(expr)).unwrap_or_else(|| "?column?".to_owned());
                // The tag keeps the name from hiding an input column, as `max` would in `ORDER BY max(max)`.
                let name = format!("{name}{POSITION_TAG}{position}");
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::with_quote('"', name) };
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the name of a column or a function, which an enclosing cast or CASE keeps.
fn own_name(expr: &Expr) -> Option<String> {
    let function = match expr {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } | Expr::Case { else_result: Some(inner), .. } => {
            return own_name(inner);
        }
        Expr::Function(function) => return function.name.0.last()?.as_ident().map(normalize_ident),
        Expr::AtTimeZone { .. } => "timezone",
        Expr::Ceil { .. } => "ceil",
        Expr::Exists { negated: false, .. } => "exists",
        Expr::Extract { .. } => "extract",
        Expr::Floor { .. } => "floor",
        Expr::Position { .. } => "position",
        Expr::Substring { shorthand: true, .. } => "substr",
        Expr::Substring { .. } => "substring",
        Expr::Trim { .. } => "btrim",
        _ => return inherited_name(expr),
    };
    Some(function.to_owned())
}

fn fallback_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) => fallback_name(inner),
        Expr::Cast { data_type, .. } => Some(type_name(data_type)),
        Expr::TypedString(literal) => Some(type_name(&literal.data_type)),
        Expr::Case { .. } => Some("case".to_owned()),
        Expr::Interval(_) => Some("interval".to_owned()),
        _ => None,
    }
}

fn type_name(data_type: &DataType) -> String {
    let written = data_type.to_string().to_lowercase();
    let name = written.split('(').next().unwrap_or_default();
    PostgresType::named(name).map_or(name, |known| known.name).to_owned()
}
