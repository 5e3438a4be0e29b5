//! The CEL lexer: splits an expression into literals, identifiers and symbols.

use kube_cel::cel::Value;

use super::error::CompileError;

/// All symbols. A symbol comes before its prefixes.
const SYMBOLS: [&str; 24] = [
    "&&", "||", "==", "!=", "<=", ">=", "<", ">", "!", "+", "-", "*", "/", "%", "?", ":", ".", ",", "(", ")", "[", "]",
    "{", "}",
];

/// A lexical token.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token<'a> {
    /// The magnitude of an `int`. The parser applies the sign, because `-2^63` has no positive form.
    Integer(u64),
    Literal(Value),
    Identifier(&'a str),
    Symbol(&'static str),
    End,
}

/// Returns the tokens with their offsets. The last token is [`Token::End`].
pub(super) fn tokenize(source: &str) -> Result<Vec<(usize, Token<'_>)>, CompileError> {
    let (mut tokens, mut rest) = (Vec::new(), source.trim_start());
    while !rest.is_empty() {
        let offset = source.len() - rest.len();
        if rest.starts_with("//") {
            rest = rest.split_once('\n').unwrap_or_default().1.trim_start();
            continue;
        }
        let (token, after) =
            token(rest).map_err(|message| CompileError { message: format!("Syntax error: {message}"), offset })?;
        tokens.push((offset, token));
        rest = after.trim_start();
    }
    tokens.push((source.len(), Token::End));
    Ok(tokens)
}

/// A token and the input after it, or an error message.
type Scanned<'a> = Result<(Token<'a>, &'a str), &'static str>;

fn token(text: &str) -> Scanned<'_> {
    if text.strip_prefix('.').unwrap_or(text).starts_with(|letter: char| letter.is_ascii_digit()) {
        return number(text);
    }
    let (word, rest) = split_while(text, |letter| letter.is_ascii_alphanumeric() || letter == '_');
    let prefix = word.to_ascii_lowercase();
    if rest.starts_with(['"', '\'']) && ["", "r", "b", "rb", "br"].contains(&prefix.as_str()) {
        return quoted(rest, prefix.contains('r'), prefix.contains('b'));
    }
    let token = match word {
        "true" | "false" => Token::Literal(Value::Bool(word == "true")),
        "null" => Token::Literal(Value::Null),
        "in" => Token::Symbol("in"),
        "" => {
            let mut symbols = SYMBOLS.into_iter();
            return symbols
                .find_map(|symbol| Some((Token::Symbol(symbol), text.strip_prefix(symbol)?)))
                .ok_or("unexpected character");
        }
        _ => Token::Identifier(word),
    };
    Ok((token, rest))
}

fn split_while(text: &str, keep: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|letter| !keep(letter)).unwrap_or(text.len()))
}

fn number(text: &str) -> Scanned<'_> {
    const OUT_OF_RANGE: &str = "invalid or out-of-range number";
    let (radix, unprefixed) = text.strip_prefix("0x").map_or((10, text), |hexadecimal| (16, hexadecimal));
    let (digits, rest) = split_while(unprefixed, |letter| letter.is_digit(radix));
    let skip_digits =
        |text| Some(split_while(text, |letter| letter.is_ascii_digit())).filter(|(digits, _)| !digits.is_empty());
    let after_fraction = rest.strip_prefix('.').and_then(skip_digits).map_or(rest, |(_, after)| after);
    let exponent =
        after_fraction.strip_prefix(['e', 'E']).map(|signed| signed.strip_prefix(['+', '-']).unwrap_or(signed));
    let after = exponent.and_then(skip_digits).map_or(after_fraction, |(_, after)| after);
    if after.len() < rest.len() {
        let float = text[..text.len() - after.len()].parse().map_err(|_| OUT_OF_RANGE)?;
        return Ok((Token::Literal(Value::Float(float)), after));
    }
    let magnitude = u64::from_str_radix(digits, radix).map_err(|_| OUT_OF_RANGE)?;
    Ok(match rest.strip_prefix(['u', 'U']) {
        Some(rest) => (Token::Literal(Value::UInt(magnitude)), rest),
        None => (Token::Integer(magnitude), rest),
    })
}

fn quoted(text: &str, is_raw: bool, is_bytes: bool) -> Scanned<'_> {
    const UNTERMINATED: &str = "unterminated string";
    let mut quotes = ["\"\"\"", "'''", "\"", "'"].into_iter();
    let (quote, mut rest) = quotes.find_map(|quote| Some((quote, text.strip_prefix(quote)?))).ok_or(UNTERMINATED)?;
    let mut bytes = Vec::new();
    while !rest.starts_with(quote) {
        let mut letter = rest.chars().next().filter(|letter| *letter != '\n' || quote.len() > 1).ok_or(UNTERMINATED)?;
        rest = &rest[letter.len_utf8()..];
        if letter == '\\' && !is_raw {
            let is_code_point = rest.starts_with(['u', 'U']);
            (letter, rest) = escape(rest).ok_or("invalid escape sequence")?;
            if let (Ok(byte), true) = (u8::try_from(letter), is_bytes && !is_code_point) {
                bytes.push(byte);
                continue;
            }
        }
        bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes());
    }
    let value = if is_bytes { Value::Bytes(bytes.into()) } else { String::from_utf8_lossy(&bytes).into_owned().into() };
    Ok((Token::Literal(value), &rest[quote.len()..]))
}

/// Decodes the escape sequence after a backslash, and returns the input after it.
fn escape(text: &str) -> Option<(char, &str)> {
    let code = |digits: std::ops::Range<usize>, radix| {
        let end = digits.end;
        Some((char::from_u32(u32::from_str_radix(text.get(digits)?, radix).ok()?)?, &text[end..]))
    };
    let letter = match text.chars().next()? {
        'x' | 'X' => return code(1..3, 16),
        'u' => return code(1..5, 16),
        'U' => return code(1..9, 16),
        '0'..='3' => return code(0..3, 8),
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        literal @ ('\\' | '\'' | '"' | '`' | '?') => literal,
        _ => return None,
    };
    Some((letter, &text[1..]))
}
