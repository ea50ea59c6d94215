//! Supports comments and trailing commas in JSON configuration files.

/// Converts `text` to plain JSON by replacing comments and trailing commas with spaces, which preserves line and column
/// numbers. An unterminated comment is left for the parser to reject.
///
/// Comments are `// …` and `# …` to the end of the line, and `/* … */`.
pub fn to_plain_json(text: &[u8]) -> Vec<u8> {
    let mut plain = text.to_vec();
    // The offset of the last comma, if no value has followed it yet.
    let mut comma: Option<usize> = None;
    // Whether the current array or object has a value yet. A comma without one, as in `[,]`, must remain invalid.
    let mut has_value = false;
    let mut offset = 0;
    while let Some(&byte) = text.get(offset) {
        let rest = &text[offset..];
        let length = match byte {
            b'"' => string_length(rest),
            b'#' => line_length(rest),
            b'/' if rest.starts_with(b"//") => line_length(rest),
            b'/' if rest.starts_with(b"/*") => match rest.windows(2).skip(2).position(|end| end == b"*/") {
                Some(comment_len) => comment_len + 4,
                None => return plain,
            },
            _ => 1,
        };
        let end = offset + length;
        match byte {
            b'#' | b'/' if length > 1 || byte == b'#' => {
                plain[offset..end].iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
            }
            b',' => comma = has_value.then_some(offset),
            b'}' | b']' => {
                if let Some(comma) = comma.take() {
                    plain[comma] = b' ';
                }
                has_value = true;
            }
            b'{' | b'[' => (comma, has_value) = (None, false),
            byte if byte.is_ascii_whitespace() => {}
            _ => (comma, has_value) = (None, true),
        }
        offset = end;
    }
    plain
}

/// Returns the length of the string literal at the start of `text`, including quotes, or the whole length if it is
/// unterminated.
fn string_length(text: &[u8]) -> usize {
    let mut offset = 1;
    while let Some(byte) = text.get(offset) {
        match byte {
            b'"' => return offset + 1,
            b'\\' => offset += 2,
            _ => offset += 1,
        }
    }
    text.len()
}

fn line_length(text: &[u8]) -> usize {
    text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(input: &str, expected: &str) {
        assert_eq!(String::from_utf8(to_plain_json(input.as_bytes())).unwrap(), expected);
    }

    #[test]
    fn blanks_comments_and_trailing_commas() {
        check("// é\n{}", "     \n{}");
        check("{ /* a\n */ \"a\": 1 } # b", "{     \n    \"a\": 1 }    ");
        check("{ \"a\": [1, 2, ], }", "{ \"a\": [1, 2  ]  }");
        check("[1, // one\n]", "[1        \n]");
    }

    #[test]
    fn leaves_other_text_unchanged() {
        for text in [
            r#"{ "a": "http://b/*\"//#,]", "c": [1, 2] }"#,
            "[,]",
            "{,}",
            "[1,,2]",
            "{ \"a\": 1 / 2 }",
            "{} /* without end",
            "\"\\",
            "",
        ] {
            check(text, text);
        }
        check("[1,,]", "[1, ]");
    }
}
