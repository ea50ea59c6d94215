//! Formats the commands that the programs suggest to the user. Nothing here runs a command.
//!
//! [`Shell`] has the syntax, which depends on the shell. The functions name tools that depend on the system.

use std::env;
use std::path::Path;

/// The characters that PowerShell accepts as a single quote (PowerShell Language Specification, section 2.3.5.2).
const POWERSHELL_QUOTES: [char; 5] = ['\'', '\u{2018}', '\u{2019}', '\u{201a}', '\u{201b}'];

/// The syntax of a command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shell {
    /// sh, bash and zsh, including Git Bash on Windows.
    Posix,
    /// Windows PowerShell 5.1 and later versions.
    PowerShell,
}

impl Shell {
    /// Returns the shell that probably started this process.
    pub fn current() -> Shell {
        // Git Bash and MSYS2 set this variable.
        Shell::detect(env::consts::OS, env::var_os("MSYSTEM").is_some())
    }

    fn detect(system: &str, is_msys: bool) -> Shell {
        if system == "windows" && !is_msys { Shell::PowerShell } else { Shell::Posix }
    }

    /// Quotes an argument, if it needs that.
    ///
    /// PowerShell before 7.3 drops empty arguments, and the double quotes inside an argument. No spelling of those suits
    /// all versions.
    pub fn quote(self, argument: &str) -> String {
        if self.is_plain(argument) { argument.to_owned() } else { self.literal(argument) }
    }

    /// Quotes a path, if it needs that.
    pub fn path(self, path: &Path) -> String {
        self.quote(&path.to_string_lossy())
    }

    /// Returns the start of a command that runs the program at `path`.
    pub fn program(self, path: &str) -> String {
        if self == Shell::PowerShell && !self.is_plain(path) {
            return format!("& {}", self.literal(path));
        }
        self.quote(path)
    }

    /// Returns the character that continues a command on the next line.
    pub fn continuation(self) -> char {
        match self {
            Shell::Posix => '\\',
            Shell::PowerShell => '`',
        }
    }

    /// Returns a command that runs `second` if `first` succeeds.
    pub fn and(self, first: &str, second: &str) -> String {
        match self {
            Shell::Posix => format!("{first} && {second}"),
            // Version 5.1 has no `&&`.
            Shell::PowerShell => format!("{first}; if ($?) {{ {second} }}"),
        }
    }

    /// Returns `command` with an environment variable. In PowerShell, the variable remains set afterwards.
    pub fn with_variable(self, name: &str, value: &str, command: &str) -> String {
        match self {
            Shell::Posix => format!("{name}={} {command}", self.quote(value)),
            Shell::PowerShell => format!("$env:{name} = {}; {command}", self.literal(value)),
        }
    }

    /// Returns the name of curl. In PowerShell 5.1, `curl` is an alias of another command.
    pub fn curl(self) -> &'static str {
        match self {
            Shell::Posix => "curl",
            Shell::PowerShell => "curl.exe",
        }
    }

    /// Returns a command that creates a directory and its parents, unless they exist.
    pub fn create_directory(self, path: &Path) -> String {
        match self {
            Shell::Posix => format!("mkdir -p {}", self.path(path)),
            Shell::PowerShell => format!("New-Item -Force -ItemType Directory {}", self.path(path)),
        }
    }

    /// Returns a command that removes a directory and its contents.
    pub fn remove_directory(self, path: &Path) -> String {
        match self {
            Shell::Posix => format!("rm -r {}", self.path(path)),
            Shell::PowerShell => format!("Remove-Item -Recurse -Force -LiteralPath {}", self.path(path)),
        }
    }

    /// Returns a command that kills the process whose id follows it.
    pub fn kill(self) -> &'static str {
        match self {
            // Git Bash has its own process ids, and converts a single slash to a path.
            Shell::Posix if env::consts::OS == "windows" => "taskkill //F //PID",
            Shell::Posix => "kill -9",
            Shell::PowerShell => "Stop-Process -Id",
        }
    }

    /// Returns a command that prints 32 bytes from a secure random generator, in hexadecimal.
    pub fn random_key(self) -> &'static str {
        match self {
            Shell::Posix => "openssl rand -hex 32",
            Shell::PowerShell => "-join ([Security.Cryptography.Aes]::Create().Key | ForEach-Object ToString x2)",
        }
    }

    fn is_plain(self, word: &str) -> bool {
        if word.is_empty() || word.starts_with('#') {
            return false;
        }
        let punctuation = match self {
            Shell::Posix => "_-+.:/=%#,",
            // PowerShell splits a word such as `-a.b`, which resembles one of its parameters.
            Shell::PowerShell if word.starts_with('-') && word.parse::<f64>().is_err() => return false,
            Shell::PowerShell => "_-+.:/=%#\\",
        };
        word.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
    }

    fn literal(self, text: &str) -> String {
        let mut escaped = String::new();
        for c in text.chars() {
            match self {
                Shell::Posix if c == '\'' => escaped.push_str(r"'\''"),
                Shell::PowerShell if POWERSHELL_QUOTES.contains(&c) => escaped.extend([c, c]),
                _ => escaped.push(c),
            }
        }
        format!("'{escaped}'")
    }
}

/// Returns instructions to make a file accessible to this user alone.
pub fn make_private(path: &Path) -> String {
    if env::consts::OS != "windows" {
        return format!("chmod 600 {}", Shell::Posix.path(path));
    }
    let path = Shell::PowerShell.path(path);
    format!("in PowerShell, run: icacls {path} /reset; icacls {path} /inheritance:r /grant \"${{env:USERNAME}}:F\"")
}

/// Returns a command that shows which process listens on a TCP port.
pub fn find_listener(port: &str) -> String {
    match env::consts::OS {
        "linux" => format!("ss -ltnp 'sport = :{port}'"),
        "windows" => format!("netstat -ano | findstr :{port}"),
        _ => format!("lsof -nP -iTCP:{port} -sTCP:LISTEN"),
    }
}

/// Returns a command that sets the clock by NTP.
pub fn synchronize_clock() -> &'static str {
    match env::consts::OS {
        "windows" => "w32tm /resync",
        "macos" => "sudo systemsetup -setusingnetworktime on",
        _ => "timedatectl set-ntp true",
    }
}

/// Returns a command that lets all users listen on a port below 1024, if the system has one.
pub fn allow_low_port(port: u16) -> Option<String> {
    match env::consts::OS {
        "linux" => Some(format!("sudo sysctl net.ipv4.ip_unprivileged_port_start={port}")),
        _ => None,
    }
}

/// Returns instructions to run `program` in `directory` at each boot, as this user and without systemd.
/// `arguments` must need no quotes.
pub fn start_at_boot(program: &Path, arguments: &str, directory: &Path) -> String {
    if env::consts::OS != "windows" {
        let command = format!("cd {} && {} {arguments}", Shell::Posix.path(directory), Shell::Posix.path(program));
        // cron reads a percent sign as the end of a line.
        return format!("add this line with `crontab -e`:\n  @reboot {}", command.replace('%', r"\%"));
    }
    let program = Shell::PowerShell.path(program);
    let directory = Shell::PowerShell.path(directory);
    // By default, a task has a low priority, and is stopped after three days or on battery power.
    format!(
        "run this in PowerShell as an administrator:
  Register-ScheduledTask Overlay -Trigger (New-ScheduledTaskTrigger -AtStartup) `
    -Action (New-ScheduledTaskAction -Execute {program} -Argument '{arguments}' -WorkingDirectory {directory}) `
    -Principal (New-ScheduledTaskPrincipal -UserId $env:USERNAME -LogonType S4U) `
    -Settings (New-ScheduledTaskSettingsSet -Priority 4 -ExecutionTimeLimit 0 `
      -AllowStartIfOnBatteries -DontStopIfGoingOnBatteries)"
    )
}

#[cfg(test)]
mod tests {
    use super::Shell::{Posix, PowerShell};
    use super::*;

    #[test]
    fn assumes_powershell_on_windows_outside_git_bash() {
        assert_eq!(Shell::detect("windows", false), PowerShell);
        assert_eq!(Shell::detect("windows", true), Posix);
        assert_eq!(Shell::detect("macos", false), Posix);
    }

    #[test]
    fn quotes_only_what_the_shell_would_change() {
        for (argument, posix, powershell) in [
            ("pm=PM2.5:UG/M3", "pm=PM2.5:UG/M3", "pm=PM2.5:UG/M3"),
            ("", "''", "''"),
            ("#N/A", "'#N/A'", "'#N/A'"),
            ("$a b", "'$a b'", "'$a b'"),
            ("date,time", "date,time", "'date,time'"),
            ("-99.9", "-99.9", "-99.9"),
            ("-a.b", "-a.b", "'-a.b'"),
            (r"C:\data", r"'C:\data'", r"C:\data"),
            ("Ana's", r"'Ana'\''s'", "'Ana''s'"),
            ("Ana’s", "'Ana’s'", "'Ana’’s'"),
        ] {
            assert_eq!(Posix.quote(argument), posix);
            assert_eq!(PowerShell.quote(argument), powershell);
        }
    }

    #[test]
    fn composes_commands() {
        assert_eq!(Posix.program("/my programs/a"), "'/my programs/a'");
        assert_eq!(PowerShell.program(r"C:\Program Files\a.exe"), r"& 'C:\Program Files\a.exe'");
        assert_eq!(Posix.and("a", "b"), "a && b");
        assert_eq!(PowerShell.and("a", "b"), "a; if ($?) { b }");
        assert_eq!(Posix.with_variable("JOIN", "host#token", "a"), "JOIN=host#token a");
        assert_eq!(PowerShell.with_variable("JOIN", "host#token", "a"), "$env:JOIN = 'host#token'; a");
    }
}
