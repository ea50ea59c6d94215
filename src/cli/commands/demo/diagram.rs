//! Draws the demo's cluster, whose links are those of `configs/one_host.json`.

use overlay_core::NodeId;

const CLUSTER_DIAGRAM: &str = "\
A ──── B ──── C
│      │
│      │
E ──── D
│
F
";

/// Marks a killed node.
pub const DEAD_MARKER: &str = "✗";

/// Draws the nodes and their links, with the `dead` nodes crossed out.
pub fn cluster(dead: &[NodeId]) -> String {
    dead.iter().fold(CLUSTER_DIAGRAM.to_owned(), |diagram, node| diagram.replace(node.as_str(), DEAD_MARKER))
}

/// Joins two blocks of text horizontally.
pub fn side_by_side(left: &str, right: &str) -> String {
    const GAP: usize = 4;
    let width = left.lines().map(|line| line.chars().count()).max().unwrap_or(0) + GAP;
    let mut left = left.lines();
    let mut right = right.lines();
    let mut text = String::new();
    loop {
        let left_line = left.next();
        let right_line = right.next();
        if left_line.is_none() && right_line.is_none() {
            return text;
        }
        let left_line = left_line.unwrap_or_default();
        let gap = " ".repeat(width - left_line.chars().count());
        text.push_str(format!("{left_line}{gap}{}", right_line.unwrap_or_default()).trim_end());
        text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_blocks_of_different_heights() {
        assert_eq!(side_by_side("a\nbbb\n", "x\ny\nz\n"), "a      x\nbbb    y\n       z\n");
        assert_eq!(side_by_side("a\nb\n", "x\n"), "a    x\nb\n");
    }

    #[test]
    fn draws_each_node_once_and_marks_dead_nodes() {
        for id in ["A", "B", "C", "D", "E", "F"] {
            assert_eq!(CLUSTER_DIAGRAM.matches(id).count(), 1, "{id}");
        }
        assert!(cluster(&["D".into(), "F".into()]).ends_with("E ──── ✗\n│\n✗\n"));
    }
}
