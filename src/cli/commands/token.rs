//! `overlay cluster token`: creates, lists and revokes access tokens.

use std::time::Duration;

use clap::Subcommand;
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_config::{DEFAULT_TEAM, is_name};
use overlay_core::api::table_scope::TableScope;
use overlay_host::os;
use overlay_output::table::TextTable;
use overlay_runtime::key_file;
use overlay_transport::credential::{TOKEN_PREFIX, token_hash};
use overlay_transport::members::MemberConnection;
use serde_json::{Map, Value};

use super::members::call_members;
use crate::cli::arguments::{GlobalArgs, ListArgs, ListFormat};
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;
use crate::cli::target::Target;

const COLUMNS: [&str; 7] = ["name", "team", "role", "state", "created", "expires", "tables"];

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print its secret, which cannot be shown again
    #[command(after_help = "Examples:
  overlay cluster token create --team green --role read --expires 30d
  overlay cluster token create --role append --table readings --sensors --name logger")]
    Create {
        /// The team that is billed for the token's requests [default: the only team]
        #[arg(long)]
        team: Option<String>,
        /// Permission level: read, append (only add rows), caretaker (tend sensors), write (read and change tables) or admin
        #[arg(long)]
        role: AccessRole,
        /// Restrict the token to these tables and views, which excludes administration [default: all tables]
        #[arg(long = "table", alias = "tables", value_name = "NAME", value_delimiter = ',')]
        tables: Vec<String>,
        /// Check the clocks of the token's line protocol, and give it a budget; omit this to load history or forecasts
        #[arg(long, requires = "tables")]
        sensors: bool,
        /// Lifetime, such as 12h or 30d [default: unlimited]
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        expires: Option<Duration>,
        /// The name in lists and logs [default: the role and a random suffix]
        #[arg(long)]
        name: Option<String>,
    },
    /// List the tokens, without their secrets
    ///
    /// `overlay inspect writes` shows the last write of each, and the writes that were refused.
    List(ListArgs),
    /// Revoke a token on all nodes
    Revoke {
        /// The token's name, as shown by `overlay cluster token list`
        name: String,
    },
}

/// Runs the command on the Leader.
pub fn run(global_args: &GlobalArgs, command: TokenCommand) -> Result<Exit, CliError> {
    match command {
        TokenCommand::Create { team, role, tables, sensors, expires, name } => {
            let tables = TableScope::new(tables).map_err(|message| CliError::new(Exit::USAGE, message))?;
            let team = team.map_or_else(|| only_team(global_args), Ok)?;
            let (secret, mut token) = generate(name, &team, role, tables, expires)?;
            token.is_for_sensors = sensors;
            call_members(global_args, async |members| members.create_access_token(token.clone()).await)?;
            println!("{secret}");
            eprintln!("created the {role} token {} for team {team}; its secret cannot be shown again", token.name);
            if role == AccessRole::Admin && !token.tables.is_unrestricted() {
                eprintln!("note: administration affects all tables, so this token can only read and write its own");
            }
        }
        TokenCommand::List(ListArgs { format }) => {
            print_list(call_members(global_args, MemberConnection::list_access_tokens)?.0, format)?;
        }
        // A secret that is passed by mistake must not reach the node's log.
        TokenCommand::Revoke { name } if !is_name(&name) => {
            return Err(
                CliError::new(Exit::USAGE, "expected the name of a token").hint("see `overlay cluster token list`")
            );
        }
        TokenCommand::Revoke { name } => {
            call_members(global_args, async |members| members.revoke_access_token(&name).await)?;
            println!("revoked {name}");
        }
    }
    Ok(Exit::OK)
}

/// Returns a new secret and its token. A request has only the secret's hash, and can be repeated after a failover.
pub(super) fn generate(
    name: Option<String>,
    team: &str,
    role: AccessRole,
    tables: TableScope,
    lifetime: Option<Duration>,
) -> Result<(String, AccessToken), CliError> {
    let digits = key_file::generate().map_err(CliError::failed)?;
    let secret = format!("{TOKEN_PREFIX}{digits}");
    let hash = token_hash(&secret);
    let created_s = os::unix_time().as_secs();
    let name = name.unwrap_or_else(|| format!("{role}-{hash:.8}"));
    let expires_s = lifetime.map(|lifetime| created_s + lifetime.as_secs());
    let team = team.into();
    Ok((
        secret,
        AccessToken {
            is_revoked: false,
            hash,
            name,
            team,
            role,
            created_s,
            expires_s,
            tables,
            device: None,
            person: None,
            is_for_sensors: false,
        },
    ))
}

/// Returns the only team of the configuration. Without a configuration, assumes the default, which the Leader checks.
fn only_team(global_args: &GlobalArgs) -> Result<String, CliError> {
    let target = Target::read(global_args).ok().filter(|_| global_args.leader.is_empty());
    let teams: Vec<String> =
        target.iter().flat_map(|target| target.config.teams.keys()).map(ToString::to_string).collect();
    match teams.as_slice() {
        [] => Ok(DEFAULT_TEAM.to_owned()),
        [team] => Ok(team.clone()),
        _ => Err(CliError::new(Exit::USAGE, "the cluster has several teams")
            .hint(format!("pass --team with one of: {}", teams.join(", ")))),
    }
}

fn print_list(mut tokens: Vec<AccessToken>, format: Option<ListFormat>) -> Result<(), CliError> {
    tokens.sort_by_key(|token| (token.created_s, token.name.clone()));
    let format_time = |seconds: u64| {
        let time = i64::try_from(seconds).ok().and_then(arrow::temporal_conversions::timestamp_s_to_datetime);
        time.map(|time| time.format("%FT%TZ").to_string()).unwrap_or_default()
    };
    let rows = tokens.into_iter().map(|token| {
        let valid = if token.is_invitation() { "invited" } else { "valid" };
        let state = token.invalid_state(os::unix_time().as_secs()).unwrap_or(valid).to_owned();
        let expires = token.expires_s.map_or_else(|| "never".to_owned(), format_time);
        vec![
            token.name,
            token.team.to_string(),
            token.role.to_string(),
            state,
            format_time(token.created_s),
            expires,
            token.tables.to_string(),
        ]
    });
    match format.unwrap_or(ListFormat::Table) {
        ListFormat::Table => print!("{}", TextTable::new(&COLUMNS).with_rows(rows).render()),
        ListFormat::Csv => {
            println!("{}", COLUMNS.join(","));
            rows.for_each(|row| println!("{}", row.join(",")));
        }
        ListFormat::Json => {
            let object =
                |row: Vec<String>| COLUMNS.map(str::to_owned).into_iter().zip(row.into_iter().map(Value::from));
            println!("{}", to_json(&rows.map(object).map(Map::from_iter).collect::<Vec<_>>())?);
        }
    }
    Ok(())
}

pub(super) fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    let in_unit =
        |(unit, seconds): (char, u64)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds);
    let seconds = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)].into_iter().find_map(in_unit);
    seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs).ok_or("expected a duration such as 30m, 12h or 30d")
}
