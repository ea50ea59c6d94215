//! The frame and the tables of a report. All text is static HTML, which `maud` escapes.

pub mod chart;

use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use maud::{DOCTYPE, Markup, PreEscaped, html};
use overlay_air_rules::names::unit_symbol;

use super::commands::console::warn_if_not_built;
use super::error::{CliError, Exit};

/// The maximum number of rows in a table: about three printed pages.
const ROWS_MAX: usize = 100;

const STYLE: &str = include_str!("page.css");

/// The content security policy. It blocks all network requests, so opening a report contacts no server.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'";

/// Returns a whole page. A build without the web console has no script, and therefore no charts.
pub fn document(title: &str, subtitle: &str, content: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                title { (title) ": " (subtitle) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                main {
                    header {
                        h1 { (title) }
                        p { (subtitle) }
                    }
                    (content)
                }
                @if let Some(code) = chart_script() {
                    script { (PreEscaped(code.as_str())) }
                }
            }
        }
    };
    page.into_string()
}

fn chart_script() -> Option<String> {
    let mut code = String::new();
    let (_, gzip) = overlay_console::FILES.iter().find(|(path, _)| *path == "/report.js")?;
    GzDecoder::new(*gzip).read_to_string(&mut code).ok()?;
    Some(code)
}

/// Returns a table of the first [`ROWS_MAX`] rows, or nothing if there are none. A heading that starts with `>` marks a
/// column of numbers.
pub fn table(caption: &str, headings: &[&str], rows: &[Vec<String>]) -> Markup {
    if rows.is_empty() {
        return Markup::default();
    }
    html! {
        div class="table" role="region" aria-label=(caption) tabindex="0" {
            table {
                caption { (caption) }
                thead {
                    tr {
                        @for heading in headings {
                            th scope="col" class=[alignment(heading)] { (heading.trim_start_matches('>')) }
                        }
                    }
                }
                tbody {
                    @for row in rows.iter().take(ROWS_MAX) {
                        tr {
                            @for (cell, heading) in row.iter().zip(headings) {
                                td class=[alignment(heading)] { (cell) }
                            }
                        }
                    }
                }
            }
        }
        @if rows.len() > ROWS_MAX {
            p class="note" { "This table shows the first " (ROWS_MAX) " of " (rows.len()) " rows." }
        }
    }
}

fn alignment(heading: &str) -> Option<&'static str> {
    heading.starts_with('>').then_some("number")
}

/// Returns the usual spelling of a unit of the views.
pub fn unit_label(unit: &str) -> &str {
    if unit.is_empty() { "(unit unknown)" } else { unit_symbol(unit) }
}

/// Shortens a time in RFC 3339, in UTC, to its date and minute. An empty one is no limit.
pub fn minute(time: &str) -> String {
    if time.is_empty() {
        return "no limit".to_owned();
    }
    time.get(..16).unwrap_or(time).replace('T', " ")
}

/// Accepts only the name of an HTML file, so that `-o report.pdf` does not produce a file that nothing opens. The
/// directory is checked now, because computing a page can take minutes.
pub fn parse_html_path(text: &str) -> Result<PathBuf, String> {
    let directory = Path::new(text).parent().filter(|directory| !directory.as_os_str().is_empty());
    if let Some(directory) = directory
        && !directory.is_dir()
    {
        return Err(format!("the directory {} does not exist", directory.display()));
    }
    let lowercase = text.to_ascii_lowercase();
    if lowercase.ends_with(".html") || lowercase.ends_with(".htm") {
        return Ok(PathBuf::from(text));
    }
    Err("the name must end in .html; for a PDF, print that page from a browser".to_owned())
}

/// Writes a page, and warns if it lacks its charts.
pub fn write(path: &Path, page: &str) -> Result<(), CliError> {
    warn_if_not_built("the page has no charts");
    std::fs::write(path, page)
        .map_err(|error| CliError::with_cause(Exit::FAILED, format!("cannot write {}", path.display()), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_says_when_it_omits_rows() {
        let render = |count| table("Sites", &["Site"], &vec![vec!["<b>".to_owned()]; count]).into_string();
        assert_eq!(render(0), "");
        assert!(!render(ROWS_MAX).contains("the first"));
        let longer = render(ROWS_MAX + 1);
        assert_eq!(longer.matches("<td>&lt;b&gt;</td>").count(), ROWS_MAX);
        assert!(longer.contains("the first 100 of 101 rows"));
    }
}
