//! `overlay notify`: sets, shows and tests where nodes report their problems.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use overlay_cluster::notifications::NotificationSettings;
use overlay_output::table::TextTable;
use overlay_transport::objects::{NotificationRequest, NotificationStatus, ObjectRequest};

use super::call_leader;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Change where problems are reported, and the mail server
    ///
    /// Omitted options keep their values, and an empty value removes one.
    #[command(arg_required_else_help = true)]
    #[command(after_help = "Examples:
  overlay notify set --webhook https://example.org/hook
  overlay notify set --smtp smtp.example.org --user air@example.org --password-file password.txt
  overlay notify set --email ana@example.org
  overlay notify set --webhook=")]
    Set(SetArgs),
    /// Show the settings without their secrets, and the Leader's problems
    Show {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Send a test message and a heartbeat
    ///
    /// The exit code is 1 unless all are accepted.
    Test,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// Mail problems to these addresses, separated by commas
    #[arg(long, value_name = "ADDRESSES")]
    email: Option<String>,
    /// Post problems to this address
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Request this address every minute while readings are stored and alerts work, so that an outside service notices when not
    #[arg(long, value_name = "URL")]
    heartbeat: Option<String>,
    /// The mail server, which alerts use too [default port: 587]
    #[arg(long, value_name = "HOST[:PORT]")]
    smtp: Option<String>,
    /// The user name at the mail server
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// A file with that user's password, which the cluster stores
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The sender's address [default: the user name]
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
}

/// Runs an `overlay notify` subcommand.
pub fn run(global: &GlobalArgs, command: NotifyCommand) -> Result<Exit, CliError> {
    match command {
        NotifyCommand::Set(SetArgs { email, webhook, heartbeat, smtp, user, password_file, from }) => {
            // The message omits the path, which may be the password by mistake.
            let password = password_file.map(std::fs::read_to_string).transpose();
            let password = password.map_err(|error| {
                CliError::with_cause(Exit::USAGE, "cannot read the file of --password-file", &error)
            })?;
            let change = NotificationSettings { webhook, email, heartbeat, smtp, user, password, from };
            print_status(manage(global, NotificationRequest::Set(change))?);
            eprintln!("saved; check the settings with `overlay notify test`");
        }
        NotifyCommand::Show { json: true } => println!("{}", to_json(&manage(global, NotificationRequest::Show)?)?),
        NotifyCommand::Show { json: false } => print_status(manage(global, NotificationRequest::Show)?),
        NotifyCommand::Test => {
            let tests = manage(global, NotificationRequest::Test)?.tests;
            tests.iter().for_each(|test| println!("{}", test.outcome));
            if tests.iter().any(|test| !test.is_accepted) {
                let error = CliError::new(Exit::FAILED, "a test message was not delivered");
                return Err(error.hint("correct the settings with `overlay notify set`"));
            }
        }
    }
    Ok(Exit::OK)
}

fn manage(global: &GlobalArgs, request: NotificationRequest) -> Result<NotificationStatus, CliError> {
    let request = ObjectRequest::Notifications(request);
    let status = call_leader(global, async |client| Ok(client.manage_objects(&request).await?.notifications))?;
    status.ok_or_else(|| CliError::new(Exit::FAILED, "the Leader did not report the settings"))
}

fn print_status(status: NotificationStatus) {
    let NotificationSettings { webhook, email, heartbeat, smtp, user, password, from } = status.settings;
    let mut table = TextTable::new(&["setting", "value"]);
    for (name, value) in [
        ("email", email),
        ("webhook", webhook),
        ("heartbeat", heartbeat),
        ("smtp", smtp),
        ("user", user),
        ("password", password),
        ("from", from),
    ] {
        table.add_row(vec![name.to_owned(), value.unwrap_or_else(|| "-".to_owned())]);
    }
    print!("{}", table.render());
    for error in status.errors {
        println!("\nnot delivered to {error}");
    }
    for problem in status.problems {
        // Devices choose some names, which must not control the terminal.
        println!("\nproblem: {}", format!("{} {}", problem.message, problem.remedy).replace(char::is_control, " "));
    }
}
