//! The layout of `-h` and `--help`: commands in groups, and rarely used options in the long help only.

use clap::{Command, CommandFactory};
use overlay_output::table::wrap;

use super::commands::Arguments;

/// The commands that the help lists. Any other is also a subcommand of one of these.
const COMMAND_GROUPS: [(&str, &[&str]); 6] = [
    ("Start", &["demo", "init", "up", "down", "node", "generate"]),
    ("Query", &["query", "get", "sql", "shell"]),
    ("Data", &["import", "job", "table", "backup", "restore"]),
    ("Sensors", &["device", "network", "site", "flag", "calibrate", "alert", "publish", "report"]),
    ("Operate", &["status", "console", "invite", "doctor", "notify", "inspect", "cluster"]),
    ("Experiment", &["bench", "fault"]),
];

/// Options that `-h` omits in every command.
const RARE_OPTIONS: [&str; 25] = [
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
    "replicas",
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

/// Returns the command line parser, in which only one spelling of each command is visible.
pub fn command_tree() -> Command {
    Arguments::command().mut_subcommands(|command| {
        if !is_listed(&command) {
            return command.hide(true);
        }
        command.mut_subcommands(|member| if is_listed(&member) { member.hide(true) } else { member })
    })
}

fn is_listed(command: &Command) -> bool {
    COMMAND_GROUPS.iter().any(|(_, names)| names.contains(&command.get_name()))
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
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn listed_commands_lead_to_all_others() {
        let root = command_tree();
        let (hidden, listed): (Vec<_>, Vec<_>) = root.get_subcommands().partition(|command| command.is_hide_set());
        for name in hidden.into_iter().map(Command::get_name) {
            assert!(listed.iter().any(|group| group.find_subcommand(name).is_some()), "{name}");
        }
    }

    fn read_pages(path: &Path) -> String {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().map(|entry| read_pages(&entry.unwrap().path())).collect();
        }
        // Images are not UTF-8.
        fs::read_to_string(path).unwrap_or_default()
    }

    #[test]
    fn documentation_uses_only_the_spellings_that_the_help_lists() {
        let root = command_tree();
        let text = read_pages(Path::new("docs")) + &read_pages(Path::new("README.md"));
        let mut count = 0;
        for mention in text.split("overlay ").skip(1) {
            let line = mention.split(['`', '\n']).next().unwrap_or_default();
            let mut command = &root;
            for word in line.split(' ') {
                let Some(subcommand) = command.find_subcommand(word) else { break };
                assert!(!subcommand.is_hide_set() && subcommand.get_name() == word, "overlay {line}");
                command = subcommand;
                count += 1;
            }
        }
        assert!(count > 500, "found only {count} commands");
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
