//! Builds the commands suggested at the end of the demo. They invoke the program as the user did, for example through
//! `cargo run`.

use std::env;
use std::path::Path;

use overlay_core::NodeId;
use overlay_host::shell::Shell;

use crate::cli::sandbox::CONFIG_FILE;

/// Longer commands are continued on a second line.
const LINE_CHARS_MAX: usize = 76;

/// The command that starts this program, such as `overlay` or `cargo run --`.
pub struct Invocation {
    program: String,
    shell: Shell,
}

impl Invocation {
    /// Detects the command. Call this before changing the working directory.
    pub fn current() -> Invocation {
        let exe = env::current_exe().unwrap_or_default();
        let argv0 = env::args().next().unwrap_or_else(|| "overlay".to_owned());
        // `cargo run` sets both variables and runs the executable in the directory of the build profile.
        let is_cargo_run = env::var_os("CARGO").is_some() && env::var_os("CARGO_MANIFEST_DIR").is_some();
        let profile = exe.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        let shell = Shell::current();
        Invocation { program: program_command(shell, is_cargo_run, profile, &argv0), shell }
    }

    /// Formats a command of this program on one line.
    pub fn command_line(&self, arguments: &[&str]) -> String {
        [&[self.program.as_str()][..], arguments].concat().join(" ")
    }

    /// Returns commands to try after `demo --keep`, each with a comment. `route` is a path of nodes that served
    /// `query`.
    pub fn suggestions(&self, directory: &Path, query: &str, route: &[NodeId]) -> Vec<(String, String)> {
        let config = self.shell.path(&directory.join(CONFIG_FILE));
        let entry =
            |note: &str, command: &str| (note.to_owned(), self.wrapped_command(&["--config", &config], &[command]));
        let mut commands = vec![
            entry("Run a range query:", query),
            entry("Run a SQL query:", "sql \"SELECT count(*) AS readings FROM observations\""),
            entry("Show the nodes:", "status"),
            entry("Print a link to the console that can also inject faults:", "console"),
        ];
        if let [.., previous, node] = route {
            let note = format!(
                "{node} served the range query through {previous}. Cut that link and repeat the query. `fault heal` \
                 restores it. Also try `fault pause {node}`, `fault slow {node} 200ms` or `fault kill {node}`."
            );
            commands.push(entry(&note, &format!("fault cut {previous}-{node}")));
        }
        commands.push(entry("Stop the cluster:", "down"));
        commands.push(("Remove its files:".to_owned(), format!("{}\n", self.shell.remove_directory(directory))));
        commands
    }

    fn wrapped_command(&self, global_flags: &[&str], command: &[&str]) -> String {
        let line = self.command_line(&[global_flags, command].concat());
        if line.chars().count() <= LINE_CHARS_MAX {
            return format!("{line}\n");
        }
        format!("{} {}\n  {}\n", self.command_line(global_flags), self.shell.continuation(), command.join(" "))
    }
}

fn program_command(shell: Shell, is_cargo_run: bool, profile: Option<&str>, argv0: &str) -> String {
    match (is_cargo_run, profile) {
        (true, Some("release")) => "cargo run --release --".to_owned(),
        (true, Some("debug")) => "cargo run --".to_owned(),
        _ => shell.program(argv0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_program_as_it_was_started() {
        for (is_cargo_run, profile, argv0, expected) in [
            (true, "release", "target/release/overlay", "cargo run --release --"),
            (true, "debug", "target/debug/overlay", "cargo run --"),
            (true, "dist", "target/dist/overlay", "target/dist/overlay"),
            (false, "release", "overlay", "overlay"),
            (false, "bin", "/my programs/overlay", "'/my programs/overlay'"),
        ] {
            assert_eq!(program_command(Shell::Posix, is_cargo_run, Some(profile), argv0), expected);
        }
    }

    #[test]
    fn continues_long_commands_with_a_backslash() {
        let invocation = Invocation { program: "overlay".to_owned(), shell: Shell::Posix };
        // With the final slash, no system adds its own separator.
        let directory = Path::new("/tmp/overlay-demo-x/");
        let commands = invocation.suggestions(directory, "query CO", &["A".into(), "E".into()]);
        assert_eq!(commands[0].1, "overlay --config /tmp/overlay-demo-x/overlay.json query CO\n");
        let wrapped = "overlay --config /tmp/overlay-demo-x/overlay.json \\\n  sql \"SELECT count(*) AS readings FROM observations\"\n";
        assert_eq!(commands[1].1, wrapped);
        assert_eq!(commands[6].1, "rm -r /tmp/overlay-demo-x/\n");
    }
}
