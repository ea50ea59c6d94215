//! The notes of a report. What a program needs of a note is in its fields, because the text quotes the user's data.

use std::fmt;

use serde::{Serialize, Serializer};

/// An assumption or a warning.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Note {
    /// One sentence or two.
    pub text: String,
    pub is_warning: bool,
    /// The options that the text names, spelled as the parameters of an upload.
    pub options: &'static [&'static str],
    /// The value that the text advises for its only option.
    pub value: Option<String>,
    /// Whether the advice needs `--replace` once the rows are stored.
    #[serde(skip)]
    needs_replace: bool,
}

impl Note {
    pub fn new(text: impl Into<String>) -> Note {
        Note { text: text.into(), ..Note::default() }
    }

    pub(crate) fn warning(text: impl fmt::Display) -> Note {
        Note { is_warning: true, ..Note::new(format!("Warning: {text}")) }
    }

    pub(crate) fn with_options(self, options: &'static [&'static str]) -> Note {
        Note { options, ..self }
    }

    pub(crate) fn with_value(self, value: impl Into<String>) -> Note {
        Note { value: Some(value.into()), ..self }
    }

    pub(crate) fn with_replace(self) -> Note {
        Note { needs_replace: true, ..self }
    }
}

/// Formats the note for an import that may have stored its rows already.
impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.needs_replace {
            return write!(f, "{}, with --replace to start the table again.", self.text.trim_end_matches('.'));
        }
        f.write_str(&self.text)
    }
}

/// Serializes notes as strings.
pub(super) fn serialize_texts<S: Serializer>(notes: &[Note], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(notes.iter().map(ToString::to_string))
}
