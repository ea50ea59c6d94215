//! Aggregates whose answer does not depend on the order of rows.

use super::choices::Choices;
use super::conditions::condition;
use super::scope::{Column, Kind, key_kind};
use super::values::value;

pub fn aggregate(choices: &mut Choices, scope: &[Column], kind: Kind) -> Column {
    choices.part(|choices| {
        let of = |choices: &mut Choices, kind: Kind| value(choices, scope, kind, 1);
        let call = match kind {
            Kind::Whole => match choices.below(8) {
                0 => "count(*)".to_owned(),
                1 => {
                    let kind = key_kind(choices);
                    format!("count({})", of(choices, kind))
                }
                2 | 3 => {
                    let kind = key_kind(choices);
                    format!("count(DISTINCT {})", of(choices, kind))
                }
                4 => format!("sum(DISTINCT {})", of(choices, kind)),
                5 => format!("sum({})", of(choices, kind)),
                _ => format!("{}({})", choices.of(&["max", "min"]), of(choices, kind)),
            },
            Kind::Exact => format!("{}({})", choices.of(&["sum", "max", "min"]), of(choices, kind)),
            Kind::Rounded => match choices.below(5) {
                0 => format!("avg({})", of(choices, Kind::Whole)),
                1 => format!("avg({})", of(choices, Kind::Exact)),
                2 => format!("var_pop({})", of(choices, Kind::Whole)),
                3 if !choices.is_postgresql => format!("median({})", of(choices, Kind::Exact)),
                _ => {
                    let share = choices.of(&["0.5", "0.98", "0.333"]);
                    format!("percentile_cont({share}) WITHIN GROUP (ORDER BY {})", of(choices, Kind::Exact))
                }
            },
            Kind::Truth => format!("{}({})", choices.of(&["bool_and", "bool_or"]), of(choices, kind)),
            Kind::Span => format!("(max({}) - min({}))", of(choices, Kind::Time), of(choices, Kind::Time)),
            Kind::Text | Kind::Time | Kind::Date => format!("{}({})", choices.of(&["max", "min"]), of(choices, kind)),
        };
        let filter = match kind != Kind::Span && choices.once_in(5) {
            true => format!(" FILTER (WHERE {})", condition(choices, scope, 0)),
            false => String::new(),
        };
        Column { text: call + &filter, kind }
    })
}
