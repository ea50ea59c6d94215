//! `overlay shell`: reads SQL statements from a prompt or a pipe, and runs each as `overlay sql` would.

mod completion;

use std::io::{IsTerminal, stdin};
use std::path::PathBuf;

use clap::Args;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use overlay_core::api::request::{DEFAULT_ENCODING, QueryKind};
use overlay_core::time_zone::TimeZone;
use overlay_output::{OutputFileFormat, OutputFormat, destination};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};

use super::query;
use crate::cli::arguments::{GlobalArgs, ResultArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::Interrupt;
use completion::Completion;

/// The number of statements in the history.
const HISTORY_MAX: usize = 1000;

const HELP: &str = r"End a statement with a semicolon.
  \d         list tables and views     Tab      complete a name
  \dt, \dv   list only one of them     Ctrl-R   search the history
  \d NAME    describe the columns      Ctrl-C   cancel the statement
  \o FILE    write the next result     \q       exit (or Ctrl-D)
             to a file
SET TIME ZONE 'America/Los_Angeles'; changes the session time zone.";

#[derive(Debug, Args)]
pub struct ShellArgs {
    /// Output format [default: table on a terminal and csv in a pipe]
    #[arg(long, value_enum)]
    format: Option<OutputFormat>,
    /// Session time zone, such as America/Los_Angeles
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    time_zone: TimeZone,
    /// Team to bill the queries to
    #[arg(long = "as", value_name = "TEAM")]
    team: Option<String>,
    /// File that stores the history [default: .overlay_history in the home directory]
    #[arg(long, env = "OVERLAY_HISTORY", value_name = "FILE")]
    history: Option<PathBuf>,
}

/// A parsed shell command, or complete SQL statements.
#[derive(Debug, PartialEq)]
enum Request {
    Statements(Vec<String>),
    /// Sets or clears [`Session::output`].
    Output(Option<PathBuf>),
    Help,
    Quit,
}

/// The settings that requests change.
struct Session {
    time_zone: TimeZone,
    /// The file for the next result. Most formats cannot hold several results.
    output: Option<PathBuf>,
}

/// Runs the shell until the end of its input.
pub fn run(global: &GlobalArgs, arguments: &ShellArgs) -> Result<Exit, CliError> {
    let session = Session { time_zone: arguments.time_zone, output: None };
    if stdin().is_terminal() { prompt(global, arguments, session) } else { run_script(global, arguments, session) }
}

fn prompt(global: &GlobalArgs, arguments: &ShellArgs, mut session: Session) -> Result<Exit, CliError> {
    let terminal_error = |error: ReadlineError| CliError::with_cause(Exit::FAILED, "cannot use the terminal", &error);
    let config = Config::builder().completion_type(CompletionType::List).max_history_size(HISTORY_MAX);
    let mut editor: Editor<Completion, FileHistory> =
        config.and_then(|config| Editor::with_config(config.build())).map_err(terminal_error)?;
    editor.set_helper(Some(Completion::connect(global)?));
    let mut history = arguments.history.clone().or_else(|| Some(std::env::home_dir()?.join(".overlay_history")));
    // The file does not exist before the first statement.
    let _ = history.as_ref().map(|path| editor.load_history(path));
    eprintln!("Overlay {}. End a statement with a semicolon; type \\? for help.", env!("CARGO_PKG_VERSION"));

    let mut input = String::new();
    loop {
        match editor.readline(if input.is_empty() { "overlay> " } else { "     ..> " }) {
            Ok(line) => input += &(line + "\n"),
            Err(ReadlineError::Interrupted) => input.clear(),
            Err(ReadlineError::Eof) => return Ok(Exit::OK),
            Err(error) => return Err(terminal_error(error)),
        }
        let Some(request) = parse(&input) else { continue };
        editor.add_history_entry(std::mem::take(&mut input).trim()).map_err(terminal_error)?;
        if let Some(Err(error)) = history.as_ref().map(|path| editor.append_history(path)) {
            eprintln!("warning: cannot save the history: {error}; choose another file with --history");
            history = None;
        }
        match execute(global, arguments, &mut session, request) {
            Ok(Some(exit)) => return Ok(exit),
            Ok(None) => {}
            Err(error) => error.print(),
        }
    }
}

fn run_script(global: &GlobalArgs, arguments: &ShellArgs, mut session: Session) -> Result<Exit, CliError> {
    // Once a statement has run, Ctrl-C is ignored between statements, so all waiting for input must come first.
    let script = std::io::read_to_string(stdin())
        .map_err(|error| CliError::with_cause(Exit::USAGE, "cannot read from stdin", &error))?;
    let mut input = String::new();
    // The last statement needs no semicolon.
    for line in script.lines().chain([";"]) {
        input += &format!("{line}\n");
        let Some(request) = parse(&input) else { continue };
        input.clear();
        if let Some(exit) = execute(global, arguments, &mut session, request)? {
            return Ok(exit);
        }
    }
    match input.is_empty() {
        true => Ok(Exit::OK),
        false => Err(CliError::new(Exit::USAGE, "the input ends inside a quoted string, a quoted name or a comment")),
    }
}

/// Serves a request, stopping at the first statement that fails. Returns an exit code if the shell should end.
fn execute(
    global: &GlobalArgs,
    arguments: &ShellArgs,
    session: &mut Session,
    request: Request,
) -> Result<Option<Exit>, CliError> {
    match request {
        Request::Quit => return Ok(Some(Exit::OK)),
        Request::Help => eprintln!("{HELP}"),
        Request::Output(output) => {
            if let Some(path) = output.as_deref() {
                let format =
                    destination::check(path).and_then(|()| OutputFileFormat::resolve(arguments.format, Some(path)));
                format.map_err(|message| CliError::new(Exit::USAGE, message))?;
            }
            session.output = output;
        }
        Request::Statements(statements) => {
            for sql in statements {
                if let Some(name) = assigned_time_zone(&sql) {
                    let is_default = ["DEFAULT", "LOCAL"].iter().any(|word| name.eq_ignore_ascii_case(word));
                    let time_zone = if is_default { Ok(arguments.time_zone) } else { name.parse::<TimeZone>() };
                    session.time_zone = time_zone.map_err(|error| CliError::new(Exit::USAGE, error.to_string()))?;
                    continue;
                }
                let options = ResultArgs {
                    format: arguments.format,
                    output: session.output.clone(),
                    time_zone: session.time_zone,
                    team: arguments.team.clone(),
                    encoding: DEFAULT_ENCODING,
                    ..ResultArgs::default()
                };
                let interrupt = Interrupt::listen(query::CLEANUP_TIMEOUT)?;
                let outcome = query::run_until(&interrupt, global, QueryKind::Sql(sql), None, options);
                interrupt.stop();
                // After an error, the file waits for the corrected statement.
                outcome?;
                if let Some(path) = session.output.take() {
                    eprintln!("wrote {}", path.display());
                }
            }
        }
    }
    Ok(None)
}

/// Returns the value of a statement such as `SET TIME ZONE 'name'` or `SET timezone = 'name'`.
fn assigned_time_zone(sql: &str) -> Option<String> {
    let mut tokens = Tokenizer::new(&GenericDialect {}, sql).tokenize().ok()?;
    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    let words: Vec<String> = tokens.iter().map(|token| token.to_string().to_ascii_uppercase()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let value = match words[..] {
        ["SET", "TIME", "ZONE", _, ..] | ["SET", "TIMEZONE", "=" | "TO", _, ..] => &tokens[3..],
        _ => return None,
    };
    Some(value.iter().map(Token::to_string).collect::<String>().trim_matches(['\'', '"']).to_owned())
}

/// Parses the lines entered so far. Returns `None` if they end inside a statement.
fn parse(input: &str) -> Option<Request> {
    let command = input.trim().trim_end_matches(';');
    let list = |condition: &str| {
        let sql = format!("SELECT table_name, table_type FROM information_schema.tables WHERE {condition} ORDER BY 1");
        Some(Request::Statements(vec![sql]))
    };
    match command.split_once(' ').unwrap_or((command, "")) {
        ("\\q" | "quit" | "exit", "") => return Some(Request::Quit),
        ("\\d", "") => return list("true"),
        ("\\dt", "") => return list("table_type <> 'VIEW'"),
        ("\\dv", "") => return list("table_type = 'VIEW'"),
        ("\\d", table) => return Some(Request::Statements(vec![format!("DESCRIBE {}", table.trim())])),
        ("\\o", "") => return Some(Request::Output(None)),
        ("\\o", path) => return Some(Request::Output(Some(path.trim().trim_matches('\'').into()))),
        (name, _) if name == "help" || name.starts_with('\\') => return Some(Request::Help),
        _ => {}
    }
    // Tokens that are not unescaped print as they were written. Only an unfinished quote or comment is an error.
    let tokens = Tokenizer::new(&GenericDialect {}, input).with_unescape(false).tokenize().ok()?;
    let is_blank = |tokens: &[Token]| tokens.iter().all(|token| matches!(token, Token::Whitespace(_)));
    let mut statements = tokens.split(|token| *token == Token::SemiColon);
    statements.next_back().filter(|rest| is_blank(rest))?;
    let text = |tokens: &[Token]| tokens.iter().map(Token::to_string).collect::<String>().trim().to_owned();
    Some(Request::Statements(statements.filter(|tokens| !is_blank(tokens)).map(text).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_end_at_semicolons_outside_quotes_and_comments() {
        for unfinished in ["SELECT 1\n", "SELECT ';\n", "SELECT 1 -- ;\n", "SELECT 1; SELECT \"a;\"\n", "/* ;\n"] {
            assert_eq!(parse(unfinished), None, "{unfinished}");
        }
        let statements = ["SELECT 'it''s;\\n',\n\"a\"\"b\"", "SELECT /* ; */ 2"];
        let expected = Request::Statements(statements.map(str::to_owned).into());
        assert_eq!(parse(&format!("{};; {}; -- done\n", statements[0], statements[1])), Some(expected));
        assert_eq!(parse("\n"), Some(Request::Statements(Vec::new())));
    }
}
