//! `overlay invite`: invites a person to the console, and lists and removes people.

use std::time::Duration;

use arrow::temporal_conversions::timestamp_s_to_datetime;
use clap::Args;
use overlay_client::Client;
use overlay_cluster::tokens::AccessRole;
use overlay_output::table::TextTable;
use overlay_runtime::key_file;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::people::{NewInvitation, PeopleReply, PeopleRequest, PersonStatus};

use super::token::parse_lifetime;
use super::{console, with_leader};
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::target::Target;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct InviteArgs {
    /// The person's name [default: list all people]
    name: Option<String>,
    /// Permission level: read, caretaker (tends sensors, and cannot delete readings), write or admin
    #[arg(long, default_value = "caretaker", requires = "name")]
    role: AccessRole,
    /// The lifetime of the link, up to 30d [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime, requires = "name")]
    expires: Option<Duration>,
    /// The team that is billed for the person's requests [default: your own, or the first]
    #[arg(long, requires = "name")]
    team: Option<String>,
    /// Sign the person out everywhere, and cancel their links
    #[arg(long, requires = "name", conflicts_with_all = ["role", "expires", "team"])]
    remove: bool,
}

/// Runs the command on the Leader.
pub fn run(global: &GlobalArgs, arguments: InviteArgs) -> Result<Exit, CliError> {
    let InviteArgs { name, role, expires, team, remove } = arguments;
    let Some(name) = name else {
        let reply = with_leader(global, async |client| send(client, PeopleRequest::List).await)?;
        let table = TextTable::new(&["name", "role", "sign-ins", "invited until"]);
        print!("{}", table.with_rows(reply.people.into_iter().map(row)).render());
        return Ok(Exit::OK);
    };
    if remove {
        with_leader(global, async |client| send(client, PeopleRequest::Remove { name: name.clone() }).await)?;
        println!("removed {name}");
        return Ok(Exit::OK);
    }
    let target = if global.leader.is_empty() { Target::read(global).ok() } else { None };
    let invitation = NewInvitation { name: name.clone(), role, lifetime_s: expires.map(|time| time.as_secs()), team };
    with_leader(global, async |client| {
        let status = client.status(STATUS_TIMEOUT).await;
        let status = status.map_err(to_cli_error(client))?;
        let url = console::url(target.as_ref(), &status, client.uses_tls()).ok_or_else(console::not_served)?;
        println!("{url}{}", create(client, invitation).await?);
        eprintln!("send this link to {name} only; it signs in one browser, with the role {role}");
        Ok(Exit::OK)
    })
}

/// Creates an invitation, and returns the fragment that follows the console's URL in its link.
pub(super) async fn create(client: &Client, invitation: NewInvitation) -> Result<String, CliError> {
    let random_digits = key_file::generate().map_err(CliError::failed)?;
    let reply = send(client, PeopleRequest::Invite { invitation: Some(invitation), random_digits }).await?;
    Ok(format!("#invitation={}", reply.secret.unwrap_or_default()))
}

async fn send(client: &Client, request: PeopleRequest) -> Result<PeopleReply, CliError> {
    let objects = client.manage_objects(&ObjectRequest::People(request)).await;
    Ok(objects.map_err(to_cli_error(client))?.people)
}

fn row(person: PersonStatus) -> Vec<String> {
    let until = person.invited_until_s.and_then(|seconds| timestamp_s_to_datetime(seconds.cast_signed()));
    let until = until.map(|time| time.format("%FT%TZ").to_string()).unwrap_or_default();
    vec![person.name, person.role.to_string(), person.sign_ins.to_string(), until]
}
