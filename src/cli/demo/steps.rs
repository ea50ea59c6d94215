//! The acts of the play, one function each: says what it shows and why, does it, and shows what came of it.

use std::time::{Duration, Instant};

use super::super::error::{CliError, Exit};
use super::super::table::{TextTable, bytes, grouped};
use super::Broken;
use super::printer::{Stage, Style};
use super::queries::{BegunAnswer, FullAnswer, ask, run_as_shell};
use super::sandbox::{DemoData, Sandbox};
use super::{diagram, summary};
use crate::api::failure::Failure;
use crate::api::request::Ask;
use crate::api::request::RangeFilter;
use crate::api::status::{MemberStatus, NodeStatus};
use crate::client::Client;
use crate::routing::{NodeId, Role};

/// What is asked throughout: air that is good to moderate, the classic question of the data set.
const PARAMETER: &str = "PM2.5";
const MIN: f64 = 5.0;
const MAX: f64 = 35.0;
const COLUMNS: [&str; 4] = ["utc", "site_name", "concentration", "aqi"];
/// The first days are left out of the question, so that there is something to prune.
const DAYS_LEFT_OUT: usize = 2;
const ROWS_SHOWN: usize = 4;
/// How long a node may stand still before others give it up: less than half of it.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Where the shell's answers go.
const ROWS_FILE: &str = "rows.csv";
const SQL: &str = "SELECT parameter, count(*) AS readings, \
    round(avg(concentration), 1) AS mean, max(concentration) AS highest \
    FROM observations GROUP BY parameter ORDER BY readings DESC";

/// The question of the demo in its two forms.
pub struct DemoQuestion {
    filter: RangeFilter,
    from: String,
}

impl DemoQuestion {
    /// About the days of this data set.
    pub fn over(made: &DemoData) -> DemoQuestion {
        let from = made.dates[DAYS_LEFT_OUT.min(made.dates.len() - 1)];
        let filter = RangeFilter {
            table: None,
            parameter: Some(PARAMETER.to_owned()),
            min: Some(MIN),
            max: Some(MAX),
            dates: Some(overlay_ingest::DateRange { from, ..overlay_ingest::DateRange::ALL }),
            columns: COLUMNS.map(str::to_owned).to_vec(),
            ..RangeFilter::default()
        };
        DemoQuestion { filter, from: from.to_string() }
    }

    /// The same about all days.
    fn of_all_days(&self) -> Ask {
        Ask::Range(RangeFilter { dates: None, ..self.filter.clone() })
    }

    /// As it is typed.
    pub fn command<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        [&["query", PARAMETER, "5", "35", "--from", &self.from], more].concat()
    }
}

pub fn a_data_set(stage: &mut Stage, made: &DemoData) -> Result<(), Broken> {
    stage.act(
        "A data set",
        "Hourly air-quality readings, made up just now, as skewed and dirty as a real fire season. Ingest turns each \
         day into one checksummed partition.",
    )?;
    let dates = format!("{} to {}", made.dates[0], made.dates[made.dates.len() - 1]);
    let partitions = made.dates.len();
    stage.fact(
        "generated",
        &format!(
            "{} rows in {} CSV files, {}, {dates}",
            grouped(made.generated.rows),
            grouped(made.generated.files),
            bytes(made.generated.bytes),
        ),
    )?;
    stage.fact(
        "ingested",
        &format!(
            "{partitions} partitions, {}, {} rows rejected",
            bytes(made.parquet_bytes),
            grouped(made.rows_rejected),
        ),
    )?;
    Ok(())
}

pub fn six_processes(stage: &mut Stage, place: &Sandbox, status: &NodeStatus) -> Result<(), Broken> {
    stage.act(
        "Six processes",
        "One program, six times; each talks to its neighbours only and holds some days in \
         memory, except A, the Leader, which takes the questions.",
    )?;
    let mut table = TextTable::new(&["id", "role", "team", ">days", ">rows", ">port", ">pid"]);
    for member in &status.members {
        let port = member.address.rsplit(':').next().unwrap_or_default().to_owned();
        let pid = place.pid(&member.process_id).map(|pid| pid.to_string()).unwrap_or_default();
        table.row(vec![
            member.process_id.to_string(),
            member.role.to_string(),
            member.team.to_string(),
            member.partitions.to_string(),
            grouped(member.rows),
            port,
            pid,
        ]);
    }
    stage.verbatim(Style::Plain, &diagram::beside(&diagram::overlay(&[]), &table.render()))?;
    Ok(())
}

/// Asks, shows and gives the rows as sorted text, to compare later answers with.
pub async fn a_range(stage: &mut Stage, client: &Client, question: &DemoQuestion) -> Result<Vec<String>, Broken> {
    stage.act(
        "A range query",
        "The Leader finds which days can match and asks the holder of each. All scan at \
         once; rows come back over the same route, in chunks.",
    )?;
    stage.command(&question.command(&["--columns", &COLUMNS.join(",")]))?;
    let asked = asked(client, Ask::Range(question.filter.clone())).await?;
    stage.verbatim(Style::Plain, &summary::first_rows(&asked, ROWS_SHOWN)?)?;
    stage.plain("")?;
    stage.fact("answer", &summary::answer(&asked))?;
    for (index, line) in summary::routes(&asked).lines().enumerate() {
        stage.fact(if index == 0 { "routes" } else { "" }, line)?;
    }
    stage.fact("coverage", &summary::coverage(&asked))?;
    stage.fact("chunks", &summary::chunks(&asked))?;
    Ok(asked.rows_as_text()?)
}

pub async fn some_sql(stage: &mut Stage, client: &Client) -> Result<(), Broken> {
    stage.act(
        "The same data in SQL",
        "Columns and filters travel to the nodes, rows come back, the Leader aggregates.",
    )?;
    stage.command(&["sql", SQL])?;
    let asked = asked(client, Ask::Sql(SQL.to_owned())).await?;
    stage.verbatim(Style::Plain, &summary::first_rows(&asked, asked.footer.rows as usize)?)?;
    stage.plain("")?;
    stage.fact("answer", &summary::answer(&asked))?;
    Ok(())
}

/// Kills the first victim.
pub async fn a_worker_dies(
    stage: &mut Stage,
    place: &mut Sandbox,
    client: &Client,
    question: &DemoQuestion,
    victim: &NodeId,
    whole: &[String],
) -> Result<(), Broken> {
    stage.act("A worker dies", "Every day is on two nodes, so one may go at any moment, and nobody misses a row.")?;
    stage.command_text(&format!("kill -9 {}", place.kill(victim)?))?;
    stage.plain("")?;
    let asked = asked(client, Ask::Range(question.filter.clone())).await?;
    stage.fact("asked again", &summary::answer(&asked))?;
    compare(stage, &asked, whole)
}

/// Kills the second one, before others have taken the place of the first.
pub async fn another_dies(
    stage: &mut Stage,
    place: &mut Sandbox,
    question: &DemoQuestion,
    status: &NodeStatus,
    victims: &[NodeId; 2],
) -> Result<(), Broken> {
    stage.act(
        "Another one, at once",
        "Now some days are nowhere. An answer without them would look just like a right one. So there is none: the \
         command fails and names the node, the route and the days.",
    )?;
    let pid = place.kill(&victims[1])?;
    stage.command_text(&format!("kill -9 {pid}"))?;
    stage.plain("")?;
    let lost = dates_held_by_these_alone(status, victims);
    let gone = format!(
        "{} and {} are gone, and with them all copies of {} days:\n{}",
        victims[0],
        victims[1],
        lost.len(),
        in_lines(&lost, 5)
    );
    stage.verbatim(Style::Plain, &diagram::beside(&diagram::overlay(victims), &gone))?;
    stage.plain("")?;
    let arguments = question.command(&["-o", ROWS_FILE]);
    stage.command(&arguments)?;
    let ended = run_as_shell(place, &arguments, ROWS_FILE).await?;
    stage.shell_says(&ended.stderr)?;
    stage.plain("")?;
    stage.fact("exit code", &ended.code.to_string())?;
    if ended.code != i32::from(Exit::FAILED.0) || ended.rows.is_some() {
        return Err(unexpected("a query without two nodes was not refused", &ended.stderr).into());
    }
    stage.fact(ROWS_FILE, "does not exist: a file appears only when its answer is complete")?;
    Ok(())
}

pub async fn with_gaps(
    stage: &mut Stage,
    place: &Sandbox,
    question: &DemoQuestion,
    whole: &[String],
) -> Result<(), Broken> {
    stage.act(
        "What there is",
        "Who can live with gaps says so, and gets all other rows and the gaps by name. Scripts see it by the exit code.",
    )?;
    let arguments = question.command(&["--allow-partial", "-o", ROWS_FILE]);
    stage.command(&arguments)?;
    let ended = run_as_shell(place, &arguments, ROWS_FILE).await?;
    stage.shell_says(&ended.stderr)?;
    stage.plain("")?;
    stage.fact("exit code", &ended.code.to_string())?;
    let rows = ended.rows.filter(|_| ended.code == i32::from(Exit::PARTIAL.0));
    let rows = rows.ok_or_else(|| unexpected("a partial answer did not end as one", &ended.stderr))?;
    stage.fact(ROWS_FILE, &format!("{} of the {} rows", grouped(rows), grouped(whole.len() as u64)))?;
    Ok(())
}

pub async fn it_heals(
    stage: &mut Stage,
    place: &mut Sandbox,
    client: &Client,
    question: &DemoQuestion,
    victims: &[NodeId; 2],
    whole: &[String],
) -> Result<(), Broken> {
    stage.act("It heals", "Nobody is started again. Those who are left see who is gone, and take over its days.")?;
    let start = Instant::now();
    place.until_held_without(victims).await?;
    stage.fact("healed", &format!("after {:.1} s more; every day is held again", start.elapsed().as_secs_f64()))?;
    let asked = asked(client, Ask::Range(question.filter.clone())).await?;
    compare(stage, &asked, whole)
}

/// Kills the Leader when the first rows of an answer are there. One of those who have the others stands still until
/// then.
pub async fn the_leader_dies(
    stage: &mut Stage,
    place: &mut Sandbox,
    client: &Client,
    question: &DemoQuestion,
    status: &NodeStatus,
    leader: &NodeId,
) -> Result<(), Broken> {
    stage.act(
        "The Leader dies",
        "In the middle of an answer. The next in succession takes its place, is asked the same, and the client leaves \
         out what it has.",
    )?;
    // Some of its rows are elsewhere, however few days there are.
    let question = question.of_all_days();
    let whole = asked(client, question.clone()).await?.rows_as_text()?;
    let holder = last_holder(status, place)?;
    place.pause(&holder, true)?;
    stage.command(&["query", PARAMETER, "5", "35"])?;
    let shown = |failure: Failure| CliError::from_failure(&failure, client.address());
    let mut opening = std::pin::pin!(BegunAnswer::to(client, question));
    let begun = match tokio::time::timeout(PAUSE_MAX, &mut opening).await {
        Ok(begun) => begun,
        // Of few days the others have less than a chunk, which waits for the rest.
        Err(_) => {
            place.pause(&holder, false)?;
            opening.await
        }
    };
    let begun = begun.map_err(shown)?;
    stage.fact("first rows", &grouped(begun.rows()))?;
    stage.command_text(&format!("kill -9 {}", place.kill(leader)?))?;
    place.pause(&holder, false)?;
    let start = Instant::now();
    let asked = begun.finish().await.map_err(shown)?;
    let next = asked.footer.work.iter().find_map(|work| work.route.first()).map(NodeId::to_string).unwrap_or_default();
    let went_on = match asked.leaders_lost {
        0 => "without anybody: the rest was on its way already".to_owned(),
        _ => format!("with {next}, {:.1} s later", start.elapsed().as_secs_f64()),
    };
    stage.fact("went on", &went_on)?;
    compare(stage, &asked, &whole)
}

pub async fn they_come_back(
    stage: &mut Stage,
    place: &mut Sandbox,
    client: &Client,
    question: &DemoQuestion,
    victims: &[NodeId],
    whole: &[String],
) -> Result<(), Broken> {
    stage
        .act("They come back", "Started again, they find their copies in their folders, and take their places back.")?;
    for victim in victims {
        stage.command(&["node", "--id", victim.as_str()])?;
    }
    place.start_again(victims).await?;
    let asked = asked(client, Ask::Range(question.filter.clone())).await?;
    compare(stage, &asked, whole)
}

/// Says that these are the rows of the first answer, or fails.
fn compare(stage: &mut Stage, asked: &FullAnswer, whole: &[String]) -> Result<(), Broken> {
    let rows = asked.rows_as_text()?;
    if rows != whole {
        return Err(unexpected("the answer is another one than before", "").into());
    }
    stage.fact("compared", &format!("all {} rows are as before", grouped(rows.len() as u64)))?;
    Ok(())
}

async fn asked(client: &Client, question: Ask) -> Result<FullAnswer, CliError> {
    ask(client, question).await.map_err(|failure: Failure| CliError::from_failure(&failure, client.address()))
}

/// What the demo promised did not come true: a defect, or a machine too slow to tell.
fn unexpected(what: &str, said: &str) -> CliError {
    let detail = said.trim();
    let gap = if detail.is_empty() { "" } else { "; it said:\n" };
    CliError::new(Exit::FAILED, format!("{what}{gap}{detail}")).hint("report this; --seed and --days repeat it")
}

/// Whom to kill: the last worker that holds anything, so that the others are not behind it, and the worker with which
/// it shares most.
pub fn victims(status: &NodeStatus) -> Result<[NodeId; 2], CliError> {
    let none = |what: &str| CliError::new(Exit::FAILED, what).hint("give it more --days");
    let workers = || status.members.iter().filter(|member| member.role == Role::Worker && member.partitions > 0);
    let first = workers().next_back().ok_or_else(|| none("no worker holds anything"))?.process_id.clone();
    let shared = |other: &NodeId| dates_held_by_these_alone(status, &[first.clone(), other.clone()]).len();
    let others = workers().map(|member| &member.process_id).filter(|other| **other != first);
    let second = others.max_by_key(|other| shared(other)).filter(|other| shared(other) > 0).cloned();
    let second = second.ok_or_else(|| none("no two workers hold the same days"))?;
    Ok([first, second])
}

/// The last node that runs and holds anything.
fn last_holder(status: &NodeStatus, place: &Sandbox) -> Result<NodeId, CliError> {
    let holds = |member: &&MemberStatus| member.partitions > 0 && place.pid(&member.process_id).is_some();
    let last = status.members.iter().rfind(holds).map(|member| member.process_id.clone());
    last.ok_or_else(|| CliError::new(Exit::FAILED, "nobody holds anything"))
}

fn in_lines(words: &[String], per_line: usize) -> String {
    words.chunks(per_line).map(|line| line.join(" ")).collect::<Vec<_>>().join("\n")
}

fn dates_held_by_these_alone(status: &NodeStatus, nodes: &[NodeId; 2]) -> Vec<String> {
    let is_theirs = |holders: &[NodeId]| !holders.is_empty() && holders.iter().all(|holder| nodes.contains(holder));
    let held = status.partitions.iter().filter(|partition| is_theirs(&partition.holders));
    held.map(|partition| partition.date.clone()).collect()
}
