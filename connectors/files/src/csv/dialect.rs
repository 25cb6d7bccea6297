//! CSV dialects: delimiters, line endings, quoting and padding.

use std::fmt;

/// The syntax of a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialect {
    /// The field delimiter.
    pub delimiter: Delimiter,
    /// The line ending.
    pub line_end: LineEnd,
    /// How quotes are escaped inside quoted fields.
    pub quotes: Quotes,
    /// The whitespace to trim from unquoted fields.
    pub padding: Padding,
}

/// The sides on which unquoted fields are padded with spaces. Without padding, spaces are part of the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Padding {
    /// `1, Ann, Graz`
    pub before: bool,
    /// `1 |Ann |Graz `
    pub after: bool,
}

/// A field delimiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Delimiter {
    /// `,`
    Comma,
    /// `;`, which is common in locales with a decimal comma.
    Semicolon,
    /// A tab.
    Tab,
    /// `|`
    Pipe,
}

/// A line ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineEnd {
    /// `\n`, with or without a `\r` before it.
    Feed,
    /// `\r` alone, in files that have no `\n`.
    Return,
}

/// How a quote is escaped inside a quoted field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quotes {
    /// By doubling it, as in RFC 4180: `"5"" wide"`.
    Doubled,
    /// With a backslash, as Spark does: `"5\" wide"`. A literal backslash is doubled.
    Backslash,
}

impl Delimiter {
    /// All delimiters, the most common first.
    pub const ALL: [Self; 4] = [Self::Comma, Self::Semicolon, Self::Tab, Self::Pipe];

    /// Parses a delimiter option: the character itself, or `comma`, `semicolon`, `tab`, `pipe` or `\t`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_meant = |one: &Self| text.as_bytes() == [one.byte()] || one.to_string().strip_suffix('s') == Some(text);
        let found = Self::ALL.into_iter().find(is_meant).or((text == "\\t").then_some(Self::Tab));
        found.ok_or_else(|| format!("unsupported delimiter {text:?}; expected comma, semicolon, tab or pipe"))
    }

    /// The delimiter's ASCII code.
    pub fn byte(self) -> u8 {
        match self {
            Self::Comma => b',',
            Self::Semicolon => b';',
            Self::Tab => b'\t',
            Self::Pipe => b'|',
        }
    }
}

/// The plural name, as in "delimited by semicolons".
impl fmt::Display for Delimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Comma => "commas",
            Self::Semicolon => "semicolons",
            Self::Tab => "tabs",
            Self::Pipe => "pipes",
        })
    }
}

impl LineEnd {
    /// The last byte of the line ending.
    pub fn byte(self) -> u8 {
        match self {
            Self::Feed => b'\n',
            Self::Return => b'\r',
        }
    }
}
