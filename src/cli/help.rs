//! The layout of `-h` and `--help`: commands in groups, and rarely used options in the long help only.

use clap::{Command, CommandFactory};

use super::commands::Arguments;
use super::output::table::wrap;

/// Every command belongs to exactly one group. Summaries come from the commands' definitions.
const COMMAND_GROUPS: [(&str, &[&str]); 6] = [
    ("Start", &["demo", "up", "down", "config", "completions", "man"]),
    ("Query", &["query", "sql", "shell", "get"]),
    ("Data", &["import", "dataset", "backup", "restore", "partitions", "host-cache"]),
    ("Inspect", &["status", "console", "doctor", "logs", "metrics", "trace", "peers", "check", "test", "bench"]),
    ("Cluster", &["node", "join-token", "leave", "force-majority", "key", "tls", "token", "control"]),
    ("Lessons", &["kill", "restart", "pause", "resume", "slow", "cut", "heal"]),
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
    let command = hide_rare_options(Arguments::command());
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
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
    fn every_command_is_in_exactly_one_group() {
        let command = Arguments::command();
        let mut defined: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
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
