//! Words of a line: quotes, escapes, comments and variables (HAProxy's manual, section 2).

use crate::ledger::is_listed;
use crate::sources::SyntaxError;
use std::iter::Peekable;
use std::str::CharIndices;

/// Longest line, with the values of its variables. Variables that repeat each other would double it
/// in each line.
const LINE_BYTES_MAX: usize = 1 << 20;

/// The value of a variable.
#[derive(Clone)]
pub(super) struct VariableValue {
    pub(super) text: String,
    /// The value is a default, which the environment of HAProxy may override.
    pub(super) is_guess: bool,
}

/// A variable that may have another value where HAProxy runs.
pub(super) struct VariableGuess {
    /// Index of the word that has it.
    pub(super) word: usize,
    pub(super) name: String,
    /// A default stands for it.
    pub(super) has_value: bool,
}

pub(super) struct SplitLine {
    pub(super) words: Vec<String>,
    pub(super) guesses: Vec<VariableGuess>,
    /// The length of the values that were put in for variables.
    pub(super) added_bytes: usize,
}

/// Splits a line. A variable that is not set stays as `${NAME}`, which tidegate replaces when it
/// starts.
pub(super) fn split(
    line: &str,
    variable: &dyn Fn(&str) -> Option<VariableValue>,
) -> Result<SplitLine, SyntaxError> {
    let (mut words, mut guesses) = (Vec::new(), Vec::new());
    let mut word: Option<String> = None;
    let mut added_bytes = 0;
    let mut is_quoted = false;
    let mut chars = line.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        if at + added_bytes > LINE_BYTES_MAX {
            return Err(SyntaxError::LongLine);
        }
        match c {
            '"' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            '\'' if !is_quoted => {
                let rest = line.get(at + 1..).unwrap_or_default();
                let end = rest.find('\'').ok_or(SyntaxError::SingleQuote)?;
                let text = rest.get(..end).unwrap_or_default();
                push_literal(word.get_or_insert_default(), text);
                while chars.next_if(|(next, _)| *next <= at + 1 + end).is_some() {}
            }
            '\\' => {
                let text = escaped(&mut chars, is_quoted);
                push_literal(word.get_or_insert_default(), &text);
            }
            '$' if is_quoted || is_before_address(&words) => {
                let Expansion { text, is_list, guess } = expanded(line, at, &mut chars, variable)?;
                added_bytes += text.len();
                guesses.extend(guess.map(|guess| VariableGuess { word: words.len(), ..guess }));
                let mut parts = text.split(|c: char| is_list && c.is_ascii_whitespace());
                word.get_or_insert_default().push_str(parts.next().unwrap_or_default());
                for part in parts.filter(|part| !part.is_empty()) {
                    words.extend(word.replace(part.to_owned()).filter(|word| !word.is_empty()));
                }
            }
            '#' if !is_quoted => break,
            c if c.is_whitespace() && !is_quoted => words.extend(word.take()),
            c => push_literal(word.get_or_insert_default(), c.encode_utf8(&mut [0; 4])),
        }
    }
    if is_quoted {
        return Err(SyntaxError::DoubleQuote);
    }
    words.extend(word);
    Ok(SplitLine { words, guesses, added_bytes })
}

/// Appends text that is no variable. tidegate reads `$${` as the text `${`.
fn push_literal(word: &mut String, text: &str) {
    for c in text.chars() {
        if c == '{' && word.ends_with('$') {
            word.push('$');
        }
        word.push(c);
    }
}

/// Whether the next word of a line is the address of a socket. Only there does HAProxy expand a
/// variable outside of double quotes. Elsewhere, as in an ACL, the dollar sign is text.
fn is_before_address(words: &[String]) -> bool {
    let Some((keyword, arguments)) = words.split_first() else { return false };
    match (keyword.as_str(), arguments) {
        ("bind" | "dgram-bind" | "source", [])
        | ("frontend" | "listen" | "nameserver" | "peer" | "server", [_])
        | ("server-template", [_, _]) => true,
        ("stats", [kind]) => kind == "socket",
        ("http-check" | "tcp-check", [action, .., last]) => action == "connect" && last == "addr",
        ("default-server" | "server" | "server-template" | "source", [.., last]) => {
            is_listed("addr source usesrc", last)
        }
        _ => false,
    }
}

fn escaped(chars: &mut Peekable<CharIndices<'_>>, is_quoted: bool) -> String {
    let Some((_, c)) = chars.next() else {
        // HAProxy has no continuation lines.
        return "\\".to_owned();
    };
    match c {
        'n' => "\n".to_owned(),
        'r' => "\r".to_owned(),
        't' => "\t".to_owned(),
        'x' => {
            let mut code = 0;
            for _ in 0..2 {
                if let Some((_, digit)) = chars.next_if(|(_, c)| c.is_ascii_hexdigit()) {
                    code = code * 16 + digit.to_digit(16).unwrap_or_default();
                }
            }
            char::from_u32(code).map(String::from).unwrap_or_default()
        }
        // These stand for themselves. All others keep their backslash, which regular expressions
        // need.
        ' ' | '#' | '\\' | '"' | '\'' => c.to_string(),
        '$' if is_quoted => c.to_string(),
        c => format!("\\{c}"),
    }
}

/// What stands for a variable in a line.
struct Expansion {
    text: String,
    /// `${NAME[*]}`: white space in the text separates words.
    is_list: bool,
    guess: Option<VariableGuess>,
}

/// `$NAME`, `${NAME}`, `${NAME-default}` and `${NAME[*]}`.
fn expanded(
    line: &str,
    at: usize,
    chars: &mut Peekable<CharIndices<'_>>,
    variable: &dyn Fn(&str) -> Option<VariableValue>,
) -> Result<Expansion, SyntaxError> {
    let rest = line.get(at + 1..).unwrap_or_default();
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let (name, default, end) = if let Some(inner) = rest.strip_prefix('{') {
        let close = inner.find('}').ok_or(SyntaxError::Variable)?;
        let inner = inner.get(..close).unwrap_or_default();
        let name_end = inner.find(|c| !is_name(c)).unwrap_or(inner.len());
        let (name, default) = inner.split_at(name_end);
        (name, default.strip_prefix(":-").or_else(|| default.strip_prefix('-')), close + 2)
    } else {
        let end = rest.find(|c| !is_name(c)).unwrap_or(rest.len());
        (rest.get(..end).unwrap_or_default(), None, end)
    };
    if name.is_empty() {
        return Ok(Expansion { text: "$".to_owned(), is_list: false, guess: None });
    }
    while chars.next_if(|(next, _)| *next <= at + end).is_some() {}
    let value = variable(name);
    let is_list = rest.get(1 + name.len()..end).is_some_and(|after| after.starts_with("[*]"));
    let is_known = value.as_ref().is_some_and(|value| !value.is_guess);
    let text = value.map(|value| value.text).or_else(|| default.map(str::to_owned));
    let guess = (!is_known).then(|| VariableGuess {
        word: 0,
        name: name.to_owned(),
        has_value: text.is_some(),
    });
    Ok(Expansion { text: text.unwrap_or_else(|| format!("${{{name}}}")), is_list, guess })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: Result<&[&str], SyntaxError>) {
        let variable = |name: &str| {
            let text = match name {
                "PORT" => "1883",
                "NETS" => " a  b\tc",
                _ => return None,
            };
            Some(VariableValue { text: text.to_owned(), is_guess: false })
        };
        let words = split(line, &variable).map(|split| split.words);
        let words =
            words.as_ref().map(|words| words.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(words.as_deref().map_err(|error| **error), expected, "{line}");
    }

    #[test]
    fn words_are_split_as_haproxy_does() {
        check("", Ok(&[]));
        check("  # a comment", Ok(&[]));
        check("\tbind\t:1883  # mqtt", Ok(&["bind", ":1883"]));
        check("bind :1883#mqtt", Ok(&["bind", ":1883"]));
        check("a \"b c\"d 'e #\"' f\\ g \\#", Ok(&["a", "b cd", "e #\"", "f g", "#"]));
        check("a ''", Ok(&["a", ""]));
        check("^/x\\.y$", Ok(&["^/x\\.y$"]));
        check("\\x41\\x4", Ok(&["A\u{4}"]));
        check("a 'b", Err(SyntaxError::SingleQuote));
        check("a \"b", Err(SyntaxError::DoubleQuote));
        check("größe ü", Ok(&["größe", "ü"]));
    }

    #[test]
    fn variables_are_replaced_and_unset_ones_stay() {
        check("\":${PORT}\"", Ok(&[":1883"]));
        check("bind :$PORT", Ok(&["bind", ":1883"]));
        check("server a b source :$PORT", Ok(&["server", "a", "b", "source", ":1883"]));
        check("\"${HOST-127.0.0.1}:${PORT-1}\"", Ok(&["127.0.0.1:1883"]));
        check("server a ${HOST}:1 \"${LIST[*]}\"", Ok(&["server", "a", "${HOST}:1", "${LIST}"]));
        check("'${PORT}'", Ok(&["$${PORT}"]));
        check("bind ${PORT", Err(SyntaxError::Variable));
        check("\"a$\" $", Ok(&["a$", "$"]));
    }

    #[test]
    fn a_list_in_a_variable_is_split_into_words() {
        check(r#"src "${NETS[*]}" d"#, Ok(&["src", "a", "b", "c", "d"]));
        check(r#"src "${NETS}""#, Ok(&["src", " a  b\tc"]));
    }

    #[test]
    fn a_dollar_sign_that_is_text_stays_text() {
        for word in [r#""\${PORT}""#, r"\x24{PORT}", "'$'{PORT}", r#""$\x7bPORT}""#, "${PORT}"] {
            check(&format!("http-check {word}"), Ok(&["http-check", "$${PORT}"]));
        }
        check("acl a src $PORT", Ok(&["acl", "a", "src", "$PORT"]));
        check(r#"http-check a$PORT \$ "$PORT""#, Ok(&["http-check", "a$PORT", r"\$", "1883"]));
    }
}
