//! Prints the demo as numbered steps of at most 80 columns, with colour on a terminal, and implements `--step`.

use std::env;
use std::io::{self, IsTerminal, Write};

use overlay_host::shell::Shell;
use overlay_output::table::wrap;

use super::diagram::DEAD_MARKER;

/// Maximum line width, including the margin.
const WIDTH: usize = 79;
const MARGIN: &str = "   ";
const LABEL_WIDTH: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Plain,
    /// Headings and commands.
    Bold,
    /// Explanations and labels.
    Dim,
    Error,
}

impl Style {
    fn ansi_code(self) -> &'static str {
        match self {
            Style::Plain => "",
            Style::Bold => "\x1b[1m",
            Style::Dim => "\x1b[2m",
            Style::Error => "\x1b[31m",
        }
    }
}

/// Writes the demo's output to stdout.
pub struct Printer {
    use_color: bool,
    step_count: u32,
    /// Whether to wait for Enter before each step.
    is_stepping: bool,
    /// The output of each step since [`Printer::defer`].
    deferred: Option<Vec<String>>,
}

impl Printer {
    pub fn new(is_stepping: bool) -> Printer {
        // See https://no-color.org.
        let no_color = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb_terminal = env::var_os("TERM").is_some_and(|term| term == "dumb");
        Printer {
            use_color: io::stdout().is_terminal() && !no_color && !is_dumb_terminal,
            step_count: 0,
            is_stepping,
            deferred: None,
        }
    }

    /// Starts a step: waits for Enter if requested, then prints the heading and the explanation.
    pub async fn step(&mut self, title: &str, explanation: &str) -> io::Result<()> {
        match &mut self.deferred {
            Some(steps) => steps.push(String::new()),
            None => self.wait_for_enter().await?,
        }
        self.step_count += 1;
        self.blank()?;
        self.line(Style::Bold, &format!("{}  {title}", self.step_count))?;
        self.block(Style::Dim, &wrap(explanation, WIDTH - MARGIN.len()).join("\n"))?;
        if self.deferred.is_some() {
            self.block(Style::Dim, "(Recorded right after the first kill, before the cluster could repair.)")?;
        }
        self.blank()
    }

    /// With `--step`, lets the following steps run without waiting, and buffers their output.
    pub fn defer(&mut self) {
        self.deferred = self.is_stepping.then(Vec::new);
    }

    /// Prints the buffered steps, waiting for Enter before each.
    pub async fn show_deferred(&mut self) -> io::Result<()> {
        for step in self.deferred.take().unwrap_or_default() {
            self.wait_for_enter().await?;
            io::stdout().write_all(step.as_bytes())?;
        }
        Ok(())
    }

    /// Waits for a line on stdin. Once stdin is closed, the demo continues without waiting.
    async fn wait_for_enter(&mut self) -> io::Result<()> {
        if self.is_stepping {
            self.blank()?;
            self.block(Style::Dim, "Press Enter to continue, or Ctrl-C to quit.")?;
            // The runtime waits for `spawn_blocking` tasks at shutdown, so Ctrl-C would hang until Enter.
            let (sender, receiver) = tokio::sync::oneshot::channel();
            std::thread::Builder::new().spawn(move || sender.send(io::stdin().read_line(&mut String::new())))?;
            self.is_stepping = matches!(receiver.await, Ok(Ok(1..)));
        }
        Ok(())
    }

    /// Prints one line without a margin.
    pub fn line(&mut self, style: Style, text: &str) -> io::Result<()> {
        let text = text.trim_end();
        let line = match style {
            _ if !self.use_color || text.is_empty() => text.to_owned(),
            Style::Plain => text.replace(DEAD_MARKER, &format!("{}{DEAD_MARKER}\x1b[0m", Style::Error.ansi_code())),
            _ => format!("{}{text}\x1b[0m", style.ansi_code()),
        } + "\n";
        match self.deferred.as_mut().and_then(|steps| steps.last_mut()) {
            Some(step) => step.push_str(&line),
            None => io::stdout().write_all(line.as_bytes())?,
        }
        io::stdout().flush()
    }

    pub fn blank(&mut self) -> io::Result<()> {
        self.line(Style::Plain, "")
    }

    /// Prints lines indented by the margin, without wrapping them.
    pub fn block(&mut self, style: Style, text: &str) -> io::Result<()> {
        text.lines().try_for_each(|line| self.line(style, &format!("{MARGIN}{line}")))
    }

    /// Prints a shell comment.
    pub fn note(&mut self, text: &str) -> io::Result<()> {
        wrap(text, WIDTH - MARGIN.len() - 2).iter().try_for_each(|line| self.block(Style::Dim, &format!("# {line}")))
    }

    /// Prints a label and a value, which is wrapped with a hanging indent.
    pub fn field(&mut self, label: &str, value: &str) -> io::Result<()> {
        for (index, line) in value.lines().flat_map(|line| wrap(line, WIDTH - MARGIN.len() - LABEL_WIDTH)).enumerate() {
            let label = format!("{:LABEL_WIDTH$}", if index == 0 { label } else { "" });
            let label = if self.use_color { format!("{}{label}\x1b[0m", Style::Dim.ansi_code()) } else { label };
            self.block(Style::Plain, &format!("{label}{line}"))?;
        }
        Ok(())
    }

    /// Prints an `overlay` command, quoting arguments that contain spaces.
    pub fn overlay_command(&mut self, arguments: &[String]) -> io::Result<()> {
        let quoted = arguments.iter().map(|word| if word.contains(' ') { format!("\"{word}\"") } else { word.clone() });
        self.command(&format!("overlay {}", quoted.collect::<Vec<_>>().join(" ")))
    }

    /// Prints a shell command, on several lines if it is long.
    pub fn command(&mut self, text: &str) -> io::Result<()> {
        let separator = format!(" {}\n    ", Shell::current().continuation());
        self.block(Style::Bold, &format!("$ {}", wrap(text, WIDTH - MARGIN.len() - 6).join(&separator)))
    }

    /// Prints the stderr of a command and highlights its errors.
    pub fn command_output(&mut self, text: &str) -> io::Result<()> {
        for line in text.lines() {
            let is_error = ["error", "missing", "PARTIAL"].iter().any(|word| line.starts_with(word));
            let style = if is_error { Style::Error } else { Style::Plain };
            self.block(style, &wrap(line, WIDTH - MARGIN.len() - 2).join("\n  "))?;
        }
        Ok(())
    }
}
