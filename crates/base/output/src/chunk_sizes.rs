//! Summarizes the sizes of a result's chunks for `--verbose`, in bounded memory.

use overlay_core::plural::plural;

use crate::table::format_count;

/// The number of runs that are listed: enough for chunks that double from 200 rows to the default maximum.
const RUNS_MAX: usize = 12;

/// The row counts of the chunks that were received, in order.
#[derive(Debug, Default)]
pub struct ChunkSizes {
    /// The first runs of equally large chunks, as (chunks, rows in each).
    runs: Vec<(u64, u64)>,
    /// The number of chunks after those runs.
    unlisted: u64,
}

impl ChunkSizes {
    /// Records the next chunk.
    pub fn record(&mut self, rows: u64) {
        if let Some((count, _)) = self.runs.last_mut().filter(|run| run.1 == rows && self.unlisted == 0) {
            *count += 1;
        } else if self.runs.len() < RUNS_MAX {
            self.runs.push((1, rows));
        } else {
            self.unlisted += 1;
        }
    }

    /// Renders a line such as `chunks: 3 (2 × 200 rows, 1 × 68 rows)`, or nothing if there were no chunks.
    pub fn render(&self) -> String {
        if self.runs.is_empty() {
            return String::new();
        }
        let total = self.runs.iter().map(|run| run.0).sum::<u64>() + self.unlisted;
        let describe = |run: &(u64, u64)| format!("{} × {}", format_count(run.0), plural(format_count(run.1), "row"));
        let mut parts: Vec<String> = self.runs.iter().map(describe).collect();
        if self.unlisted > 0 {
            parts.push(format!("and {} more", format_count(self.unlisted)));
        }
        format!("chunks: {} ({})\n", format_count(total), parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(sizes: impl IntoIterator<Item = u64>) -> String {
        let mut chunks = ChunkSizes::default();
        sizes.into_iter().for_each(|rows| chunks.record(rows));
        chunks.render()
    }

    #[test]
    fn groups_consecutive_chunks_of_equal_size() {
        assert_eq!(render([]), "");
        assert_eq!(render([1_000, 1_000, 1, 1_000]), "chunks: 4 (2 × 1,000 rows, 1 × 1 row, 1 × 1,000 rows)\n");
    }

    #[test]
    fn counts_the_chunks_that_it_does_not_list() {
        let line = render((1..=20).chain([12]));
        assert!(line.starts_with("chunks: 21 (") && line.ends_with(", 1 × 12 rows, and 9 more)\n"), "{line}");
    }
}
