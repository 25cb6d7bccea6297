//! What divides the fields and lines of a file.

use std::fmt;

/// What divides the fields and lines of a file, and how a quote is written within a quoted text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialect {
    /// The separator.
    pub delimiter: Delimiter,
    /// What ends a line.
    pub line_end: LineEnd,
    /// How a quote is written in quotes.
    pub quotes: Quotes,
    /// Which blanks around fields are none of theirs.
    pub padding: Padding,
}

/// Blanks around fields without quotes that are no part of them. Where there is no padding, a text keeps its blanks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Padding {
    /// `1, Ann, Graz`
    pub before: bool,
    /// `1 |Ann |Graz `
    pub behind: bool,
}

/// What stands between two fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Delimiter {
    /// `,`
    Comma,
    /// `;`, where the comma is in numbers.
    Semicolon,
    /// A tab.
    Tab,
    /// `|`
    Pipe,
}

/// What ends a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineEnd {
    /// `\n`, with or without a `\r` before it.
    Feed,
    /// `\r` alone, in files that have no `\n`.
    Return,
}

/// How a quote is written in quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quotes {
    /// Twice, as RFC 4180 says: `"5"" wide"`.
    Doubled,
    /// Behind a backslash, as Spark writes it: `"5\" wide"`. A backslash is written twice.
    Backslash,
}

impl Delimiter {
    /// All of them, the most common one first.
    pub const ALL: [Self; 4] = [Self::Comma, Self::Semicolon, Self::Tab, Self::Pipe];

    /// Reads a separator as people give it: itself, or `comma`, `semicolon`, `tab`, `pipe`, `\t`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_meant = |one: &Self| text.as_bytes() == [one.byte()] || one.to_string().strip_suffix('s') == Some(text);
        let found = Self::ALL.into_iter().find(is_meant).or((text == "\\t").then_some(Self::Tab));
        found.ok_or_else(|| format!("unsupported delimiter {text:?}; expected comma, semicolon, tab or pipe"))
    }

    /// Its byte.
    pub fn byte(self) -> u8 {
        match self {
            Self::Comma => b',',
            Self::Semicolon => b';',
            Self::Tab => b'\t',
            Self::Pipe => b'|',
        }
    }
}

/// As in "divided by semicolons".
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
    /// Its last byte.
    pub fn byte(self) -> u8 {
        match self {
            Self::Feed => b'\n',
            Self::Return => b'\r',
        }
    }
}
