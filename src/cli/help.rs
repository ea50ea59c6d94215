//! The layout of `-h` and `--help`: commands in groups, and rarely used options in the long help only.

use clap::{Command, CommandFactory};
use overlay_output::table::wrap;

use super::commands::Arguments;

/// The commands that the help lists. Any other is also a subcommand of one of these.
const COMMAND_GROUPS: [(&str, &[&str]); 4] = [
    ("Start", &["demo", "init", "up", "down", "node", "generate"]),
    ("Query", &["query", "sql", "shell"]),
    ("Data", &["import", "table", "alert", "backup", "restore"]),
    ("Operate", &["status", "console", "doctor", "inspect", "cluster", "fault"]),
];

/// Options that `-h` omits in every command.
const RARE_OPTIONS: [&str; 24] = [
    "leader",
    "forwarding-strategy",
    "async-forwarding",
    "chunking-strategy",
    "fairness-strategy",
    "chunk-size",
    "result-ttl",
    "host-cache",
    "dataset-root",
    "clients-insecure",
    "plaintext",
    "log-to-stderr",
    "while-stdin-open",
    "as",
    "allow-partial",
    "require-current",
    "no-resume",
    "encoding",
    "max-age-ms",
    "agency",
    "site-contains",
    "hour",
    "aqi-min",
    "by",
];

/// The width of a command's summary, chosen so that each line of the listing fits in 80 columns.
const SUMMARY_WIDTH: usize = 65;

/// Returns the command line parser with its help layout.
pub fn command() -> Command {
    let command = hide_rare_options(command_tree());
    let styles = command.get_styles();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (group, names) in COMMAND_GROUPS {
        template.push_str(&format!("\n{header}{group}:{header:#}\n"));
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let summary = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            let summary = wrap(&summary, SUMMARY_WIDTH).join(&format!("\n{:15}", ""));
            template.push_str(&format!("  {literal}{:11}{literal:#}  {summary}\n", subcommand.get_name()));
        }
    }
    template.push_str(&format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}"));
    command.help_template(template)
}

/// Returns the command line parser, in which the short spellings of grouped commands are hidden.
pub fn command_tree() -> Command {
    Arguments::command().mut_subcommands(|command| {
        let is_listed = COMMAND_GROUPS.iter().any(|(_, names)| names.contains(&command.get_name()));
        command.hide(!is_listed)
    })
}

fn hide_rare_options(command: Command) -> Command {
    let command = command.mut_args(|option| {
        let is_rare = option.get_long().is_some_and(|name| RARE_OPTIONS.contains(&name));
        if is_rare { option.hide_short_help(true) } else { option }
    });
    command.mut_subcommands(hide_rare_options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_listed_commands_lead_to_all_others() {
        let root = command_tree();
        let (hidden, listed): (Vec<_>, Vec<_>) = root.get_subcommands().partition(|command| command.is_hide_set());
        assert_eq!(listed.len(), 20);
        for name in hidden.into_iter().map(Command::get_name) {
            assert!(listed.iter().any(|group| group.find_subcommand(name).is_some()), "{name}");
        }
    }

    #[test]
    fn every_rare_option_exists() {
        let root = Arguments::command();
        let options = root.get_subcommands().chain([&root]).flat_map(Command::get_arguments);
        let names: Vec<&str> = options.filter_map(|option| option.get_long()).collect();
        for rare in RARE_OPTIONS {
            assert!(names.contains(&rare), "--{rare}");
        }
    }
}
