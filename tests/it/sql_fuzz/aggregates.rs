//! Generates aggregates whose result does not depend on row order.

use super::choices::Choices;
use super::conditions::condition;
use super::scope::{Column, Kind, key_kind};
use super::values::value;

pub fn aggregate(choices: &mut Choices, scope: &[Column], kind: Kind) -> Column {
    choices.part(|choices| {
        let argument = |choices: &mut Choices, kind: Kind| value(choices, scope, kind, 1);
        let call = match kind {
            Kind::Integer => match choices.below(8) {
                0 => "count(*)".to_owned(),
                1 => {
                    let kind = key_kind(choices);
                    format!("count({})", argument(choices, kind))
                }
                2 | 3 => {
                    let kind = key_kind(choices);
                    format!("count(DISTINCT {})", argument(choices, kind))
                }
                4 => format!("sum(DISTINCT {})", argument(choices, kind)),
                5 => format!("sum({})", argument(choices, kind)),
                _ => format!("{}({})", choices.pick(&["max", "min"]), argument(choices, kind)),
            },
            Kind::ExactFloat => format!("{}({})", choices.pick(&["sum", "max", "min"]), argument(choices, kind)),
            Kind::InexactFloat => match choices.below(5) {
                0 => format!("avg({})", argument(choices, Kind::Integer)),
                1 => format!("avg({})", argument(choices, Kind::ExactFloat)),
                2 => format!("var_pop({})", argument(choices, Kind::Integer)),
                3 if !choices.is_postgresql => format!("median({})", argument(choices, Kind::ExactFloat)),
                _ => {
                    let fraction = choices.pick(&["0.5", "0.98", "0.333"]);
                    format!(
                        "percentile_cont({fraction}) WITHIN GROUP (ORDER BY {})",
                        argument(choices, Kind::ExactFloat)
                    )
                }
            },
            Kind::Boolean => format!("{}({})", choices.pick(&["bool_and", "bool_or"]), argument(choices, kind)),
            Kind::Interval => {
                format!("(max({}) - min({}))", argument(choices, Kind::Time), argument(choices, Kind::Time))
            }
            Kind::Text | Kind::Time | Kind::Date => {
                format!("{}({})", choices.pick(&["max", "min"]), argument(choices, kind))
            }
        };
        let filter = match kind != Kind::Interval && choices.one_in(5) {
            true => format!(" FILTER (WHERE {})", condition(choices, scope, 0)),
            false => String::new(),
        };
        Column { text: call + &filter, kind }
    })
}
