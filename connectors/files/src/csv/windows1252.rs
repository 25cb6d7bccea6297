//! A heuristic for whether bytes are Western European text in Windows-1252.
//!
//! Almost any bytes decode as Windows-1252, so other encodings do too: Erdős becomes `Erdõs`, Kovačić `Kovaèiæ`, and
//! Müller `MŸller`. But such words occur in no Western European language. The heuristic checks where a letter appears
//! in its word and, for some letters, which other letters the file contains.

/// Scoring stops after this many non-ASCII bytes, because more would not change the result.
const SCORED_MAX: u64 = 100_000;

/// Scores the non-ASCII bytes of a file.
pub(super) struct Windows1252Score {
    scored: u64,
    /// The number of bytes that are implausible in their context.
    unlikely: u64,
    /// The frequency of each byte from 0x80 on.
    letters: [u64; 128],
}

impl Default for Windows1252Score {
    fn default() -> Self {
        Self { scored: 0, unlikely: 0, letters: [0; 128] }
    }
}

impl Windows1252Score {
    pub fn score(&mut self, part: &[u8]) {
        if self.scored >= SCORED_MAX {
            return;
        }
        let at = |at: usize| part.get(at).copied().unwrap_or(b' ');
        for (here, byte) in part.iter().enumerate().filter(|(_, byte)| **byte >= 0x80) {
            let (before, after) = (at(here.wrapping_sub(1)), at(here + 1));
            self.scored += 1;
            self.unlikely += u64::from(is_unlikely(before, *byte, after));
            // These uses are normal: Portuguese õ as in Camões, and French û as in août.
            let is_normal_use = match char::from(*byte) {
                'õ' | 'Õ' => after.eq_ignore_ascii_case(&b'e'),
                'û' | 'Û' => before.eq_ignore_ascii_case(&b'o'),
                _ => false,
            };
            self.letters[usize::from(byte - 0x80)] += u64::from(!is_normal_use);
        }
    }

    pub fn is_likely(&self) -> bool {
        let count = |letters: &str| -> u64 { letters.chars().map(|letter| self.letters[letter as usize - 0x80]).sum() };
        let mut unlikely = self.unlikely;
        // Turkish, Lithuanian and Romanian letters decode as Icelandic ones: Ayþe Yýlmaz.
        let icelandic = count("ðþýÐÞÝ");
        if 4 * count("áéíóúæåÁÉÍÓÚÆÅ") <= icelandic + 4 * count("àèëû") {
            unlikely += icelandic;
        }
        // Hungarian ő and ű decode as the õ of Portuguese and Estonian, and the û of French.
        let (tilde, circumflex) = (count("õÕ"), count("ûÛ"));
        if count("ãäçÃÄÇ") < tilde {
            unlikely += tilde;
        }
        if count("àâçèêëîïôù") < circumflex && count("áíóúõ") > 0 {
            unlikely += circumflex;
        }
        unlikely * 50 <= self.scored
    }
}

/// Whether a byte is implausible between its two neighbors. In the code pages of non-Latin scripts, most letters are
/// non-ASCII. In Central European, DOS and classic Mac code pages, some letters have the codes of Windows-1252's
/// symbols and capitals.
fn is_unlikely(before: u8, byte: u8, after: u8) -> bool {
    let is_vowel = |byte: u8| b"aeiouy".contains(&byte.to_ascii_lowercase());
    let is_consonant = |byte: u8| byte.is_ascii_alphabetic() && !is_vowel(byte);
    let (in_word, ends_word) = (before.is_ascii_alphabetic(), after.is_ascii() && !after.is_ascii_alphabetic());
    if before >= 0x80 && after >= 0x80 {
        return true;
    }
    match byte {
        // Unassigned codes.
        0x81 | 0x8d | 0x8f | 0x90 | 0x9d => true,
        // Low opening quotation marks.
        0x82 | 0x84 => in_word,
        // Symbols, except apostrophes, dashes and the ellipsis, which can appear between two words.
        0x80 | 0x83 | 0x86..=0x89 | 0x8b | 0x93..=0x95 | 0x98 | 0x99 | 0x9b => in_word && after.is_ascii_lowercase(),
        // Š, Œ, Ž, Ÿ
        0x8a | 0x8c | 0x8e | 0x9f => before.is_ascii_lowercase() || (in_word && after.is_ascii_lowercase()),
        // š is ö in Mac Roman. Kšln is implausible, but Krško is not.
        0x9a => is_consonant(before) && is_consonant(after) && after != b'k',
        0xa1..=0xac | 0xae..=0xb3 | 0xb6 | 0xb8..=0xbf | 0xd7 | 0xf7 => {
            before.is_ascii_lowercase() && after.is_ascii_lowercase()
        }
        // Capital umlauts occur in German camel-case column names: letzteÄnderung.
        0xc4 | 0xd6 | 0xdc => false,
        0xc0..=0xde => before.is_ascii_lowercase(),
        _ => match char::from(byte) {
            // Misread č and ć: Novaèek, Kovaèiæ.
            'è' => is_vowel(after) || after == b'k' || (before == b'a' && ends_word),
            'æ' => is_vowel(before) && ends_word,
            // Misread ě: Nìmec. Italian uses ì only at the end of a word.
            'ì' => after.is_ascii_alphabetic(),
            _ => false,
        },
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{Encoding, MACINTOSH, WINDOWS_1250, WINDOWS_1252, WINDOWS_1254, WINDOWS_1257};

    use super::*;

    fn is_likely(encoding: &'static Encoding, text: &str) -> bool {
        let (bytes, _, lost) = encoding.encode(text);
        assert!(!lost, "{text}");
        let mut western = Windows1252Score::default();
        western.score(&bytes);
        western.is_likely()
    }

    #[test]
    fn western_european_text_is_plausible() {
        for text in [
            "Köln, Straße, Bäcker & Söhne, „Übergrößen“ – 5 € je Stück",
            "Hélène, Noël, août, où, dès, crème brûlée, cœur, français, L’Haÿ, « déjà », poème",
            "août",
            "sûr",
            "Genève",
            "São João, Camões, põe, coração, três, à, estações",
            "García, Núñez, López, ¿qué?, 1º, pingüino",
            "Perché, città, è, caffè, più, così, lunedì, Niccolò",
            "Søren Næss, Århus, træ, Færøerne, idé, Ærø",
            "Sigurður Guðmundsson, Þórður, Jón, Reykjavík, Sigríður, nýr",
            "Väinö, Åland, Malmö, Göteborg",
            "Tõnu, Pärnu, Jäärats, Võru, Häädemeeste",
            "it’s “naïve”—so they say…but not Köln–Bonn",
            "letzteÄnderung, anzahlÜbungen",
            "Ciència, això, Barça, col·lecció",
        ] {
            assert!(is_likely(WINDOWS_1252, text), "{text}");
        }
    }

    #[test]
    fn other_encodings_are_implausible() {
        for (encoding, text) in [
            (WINDOWS_1250, "Erdős"),
            (WINDOWS_1250, "Kovács, Szűcs, Nagy"),
            (WINDOWS_1250, "Kovačić"),
            (WINDOWS_1250, "Petrović"),
            (WINDOWS_1250, "Novák, Němec, Nováček"),
            (WINDOWS_1250, "Bucureşti"),
            (WINDOWS_1250, "Wrocław"),
            (WINDOWS_1254, "Ayşe Yılmaz"),
            (WINDOWS_1254, "Işıl Çelik, Doğan Öztürk, İstanbul"),
            (WINDOWS_1257, "Žemaitė, Šiauliai, Kęstutis, metų"),
            (MACINTOSH, "Müller"),
            (MACINTOSH, "Köln"),
            (MACINTOSH, "André"),
        ] {
            assert!(!is_likely(encoding, text), "{text}");
        }
        // DOS code pages, which Excel can still write.
        for bytes in [&b"K\x94ln"[..], b"M\x81ller", b"Andr\x82", b"B\x84cker", b"Gen\x8ave"] {
            let mut western = Windows1252Score::default();
            western.score(bytes);
            assert!(!western.is_likely(), "{bytes:?}");
        }
    }
}
