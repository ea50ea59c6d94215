//! Expands the functions that test privileges ("Access Privilege Inquiry Functions" in the PostgreSQL manual).
//!
//! The result describes the session, whichever user the call names. The catalog lists the tables in the scope of its
//! token. Only the session knows the token's role, so it inserts a first argument: whether the role may write.

use datafusion::sql::sqlparser::ast::{Expr, Value};

use super::catalog::SCHEMAS;
use super::expressions::{expand_call, substitute};

/// The names of the functions. The PostgreSQL port has the same list.
pub const FUNCTIONS: [&str; 6] = [
    "has_any_column_privilege",
    "has_column_privilege",
    "has_database_privilege",
    "has_schema_privilege",
    "has_table_privilege",
    "pg_has_role",
];

/// Returns the expansion of a call, or `None` if the function does not have these arguments.
pub fn expand(name: &str, args: &[&Expr]) -> Option<Expr> {
    let [Expr::Value(first), objects @ .., privileges] = args else { return None };
    let Value::Boolean(may_write) = first.value else { return None };
    let (is_in_scope, granted) = match (name, objects) {
        ("has_table_privilege" | "has_any_column_privilege", [table] | [_, table])
        | ("has_column_privilege", [table, _] | [_, table, _]) => {
            let is_listed = Expr::IsNotNull(Box::new(expand_call("to_regclass", &[*table])?));
            (is_listed, if may_write { "select|insert|update|delete|truncate" } else { "select" })
        }
        ("has_schema_privilege", [schema] | [_, schema]) => {
            let known = SCHEMAS.map(|(oid, name)| format!("'{oid}', '{name}'")).join(", ");
            let is_listed = substitute(&format!("CAST($1 AS text) IN ({known})"), &[*schema])?;
            (is_listed, if may_write { "usage|create" } else { "usage" })
        }
        // A client may connect with any database name.
        ("has_database_privilege", [_] | [_, _]) => (Expr::value(Value::Boolean(true)), "connect"),
        // Tools ask whether they act as the owner, who may alter a table.
        ("pg_has_role", [_] | [_, _]) => (Expr::value(Value::Boolean(may_write)), "member|usage"),
        _ => return None,
    };
    // A list of privileges asks for any of them.
    substitute(&format!("$1 AND (CAST($2 AS text) ~* '(^|,) *({granted}) *(,|$)')"), &[&is_in_scope, *privileges])
}
