//! `overlay demo`: starts a six-node cluster on generated data, queries it, and shows failover and repair.
//!
//! Nothing is simulated. Each node is a process of this program, and every figure shown comes from a real query.
//!
//! However the demo exits (success, error, Ctrl-C, or a closed terminal or pipe), its processes are stopped and its
//! directory is removed. The only exception is a successful run with `--keep`.

mod diagram;
mod next_commands;
mod printer;
mod queries;
mod steps;
mod summary;

use std::io;
use std::time::Instant;

use next_commands::Invocation;
use overlay_host::os;
use printer::{Printer, Style};
use steps::Demo;

use crate::cli::arguments::DemoArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::sandbox::Sandbox;
use crate::cli::spawn::Lifetime;
use crate::cli::target;

/// The reason why the demo stopped early.
enum DemoError {
    /// The reader closed stdout, as `| head` does.
    StdoutClosed,
    Failed(CliError),
}

impl From<io::Error> for DemoError {
    fn from(error: io::Error) -> DemoError {
        match error.kind() {
            io::ErrorKind::BrokenPipe => DemoError::StdoutClosed,
            _ => DemoError::Failed(CliError::with_cause(Exit::FAILED, "cannot write to stdout", &error)),
        }
    }
}

impl From<CliError> for DemoError {
    fn from(error: CliError) -> DemoError {
        DemoError::Failed(error)
    }
}

/// Runs the demo and cleans up.
pub fn run(arguments: &DemoArgs) -> Result<Exit, CliError> {
    let invocation = Invocation::current();
    // Without `--keep`, the nodes exit with the demo even if it is killed.
    let lifetime = if arguments.keep { Lifetime::Detached } else { Lifetime::TiedToParent };
    // Declared before the runtime, so that no task uses the directory when it is removed.
    let mut sandbox = Sandbox::new(lifetime)?;
    let runtime = target::io_runtime()?;
    let result = runtime.block_on(async {
        tokio::select! {
            biased;
            _ = os::shutdown_or_hangup_signal() => Err(CliError::new(Exit::INTERRUPTED, "interrupted").into()),
            result = run_steps(arguments, &invocation, &mut sandbox) => result,
        }
    });
    // Data generation and ingest cannot be interrupted. This waits for them, for about a second.
    drop(runtime);
    match result {
        Ok(()) if arguments.keep => {
            sandbox.keep();
            Ok(Exit::OK)
        }
        Ok(()) | Err(DemoError::StdoutClosed) => Ok(Exit::OK),
        Err(DemoError::Failed(error)) if error.exit == Exit::INTERRUPTED => Err(error),
        // If a node crashed, its own error is more useful than that of the failed query.
        Err(DemoError::Failed(error)) => Err(sandbox.check_alive().err().unwrap_or(error)),
    }
}

async fn run_steps(arguments: &DemoArgs, invocation: &Invocation, sandbox: &mut Sandbox) -> Result<(), DemoError> {
    let start = Instant::now();
    let mut out = Printer::new(arguments.step);
    out.line(Style::Bold, "overlay demo: queries, failover and repair on a local six-node cluster")?;
    let data = steps::generate_data(&mut out, sandbox, arguments).await?;
    let status = steps::start_cluster(&mut out, sandbox).await?;

    let mut demo = Demo::new(&mut out, sandbox, status, &data)?;
    let baseline = demo.range_query().await?;
    demo.sql_query().await?;
    let workers = demo.choose_workers(&baseline)?;
    demo.kill_workers(&workers, &baseline).await?;
    demo.repair(&workers, &baseline).await?;
    let leader = demo.kill_leader().await?;
    let final_result = demo.restart(&[&[leader], &workers[..]].concat(), &baseline).await?;
    let query = demo.query_arguments(&[]).join(" ");

    if arguments.keep {
        out.step("Try it yourself", "The cluster is still running. Stop it when you have finished.").await?;
        out.field("console", &format!("http://{}/", sandbox.leader_address()?))?;
        super::console::warn_if_not_built("there is no console");
        out.blank()?;
        for (note, command) in
            invocation.suggestions(sandbox.directory(), &query, summary::longest_route(&final_result))
        {
            out.note(&note)?;
            out.block(Style::Bold, &command)?;
        }
        return Ok(());
    }
    out.step("Clean up", "Each node finishes its queries and exits. The temporary directory is removed.").await?;
    out.field("stopped", &sandbox.stop().await?)?;
    let message = format!("cannot remove {}", sandbox.directory().display());
    sandbox.remove().map_err(CliError::context(message))?;
    out.field("total time", &format!("{:.1} s", start.elapsed().as_secs_f64()))?;
    out.blank()?;
    out.note("To run your own queries, keep the cluster running:")?;
    out.block(Style::Bold, &invocation.command_line(&["demo", "--keep"]))?;
    Ok(())
}
