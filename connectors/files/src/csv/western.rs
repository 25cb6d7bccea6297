//! Whether bytes read well as Windows-1252, the encoding of the West.
//!
//! Any bytes are letters in it, so other encodings pass for it: `Erdõs` for Erdős, `Kovaèiæ` for Kovačić, `MŸller` for Müller. But they
//! give words that no language of the West has. What tells is where a letter stands in its word, and for some letters which others the
//! file has.

/// Bytes beyond ASCII that are weighed; more would not change the verdict.
const WEIGHED_MAX: u64 = 100_000;

/// Weighs the bytes of a file beyond ASCII.
pub(super) struct Western {
    weighed: u64,
    /// Those of them that no western text has at their place.
    unlikely: u64,
    /// How often there is each letter, from 0x80 on.
    letters: [u64; 128],
}

impl Default for Western {
    fn default() -> Self {
        Self { weighed: 0, unlikely: 0, letters: [0; 128] }
    }
}

impl Western {
    pub fn weigh(&mut self, part: &[u8]) {
        if self.weighed >= WEIGHED_MAX {
            return;
        }
        let at = |at: usize| part.get(at).copied().unwrap_or(b' ');
        for (here, byte) in part.iter().enumerate().filter(|(_, byte)| **byte >= 0x80) {
            let (before, after) = (at(here.wrapping_sub(1)), at(here + 1));
            self.weighed += 1;
            self.unlikely += u64::from(is_unlikely(before, *byte, after));
            // The õ of Portugal stands in Camões, and the û of France in août.
            let is_at_home = match char::from(*byte) {
                'õ' | 'Õ' => after.eq_ignore_ascii_case(&b'e'),
                'û' | 'Û' => before.eq_ignore_ascii_case(&b'o'),
                _ => false,
            };
            self.letters[usize::from(byte - 0x80)] += u64::from(!is_at_home);
        }
    }

    pub fn is_likely(&self) -> bool {
        let count = |letters: &str| -> u64 { letters.chars().map(|letter| self.letters[letter as usize - 0x80]).sum() };
        let mut unlikely = self.unlikely;
        // Letters of Iceland, where Turkish, Lithuanian and Romanian have others: Ayþe Yýlmaz.
        let icelandic = count("ðþýÐÞÝ");
        if 4 * count("áéíóúæåÁÉÍÓÚÆÅ") <= icelandic + 4 * count("àèëû") {
            unlikely += icelandic;
        }
        // Letters of Portugal, Estonia and France, where Hungarian has ő and ű.
        let (tilde, circumflex) = (count("õÕ"), count("ûÛ"));
        if count("ãäçÃÄÇ") < tilde {
            unlikely += tilde;
        }
        if count("àâçèêëîïôù") < circumflex && count("áíóúõ") > 0 {
            unlikely += circumflex;
        }
        unlikely * 50 <= self.weighed
    }
}

/// Whether no western text has a byte between two others. In the code pages of other scripts, most letters are beyond ASCII; in those
/// of Central Europe, of DOS and of old Macs, some are where the West has signs and capitals.
fn is_unlikely(before: u8, byte: u8, after: u8) -> bool {
    let is_vowel = |byte: u8| b"aeiouy".contains(&byte.to_ascii_lowercase());
    let is_consonant = |byte: u8| byte.is_ascii_alphabetic() && !is_vowel(byte);
    let (in_word, ends_word) = (before.is_ascii_alphabetic(), after.is_ascii() && !after.is_ascii_alphabetic());
    if before >= 0x80 && after >= 0x80 {
        return true;
    }
    match byte {
        // Nothing at all.
        0x81 | 0x8d | 0x8f | 0x90 | 0x9d => true,
        // Marks before a quotation.
        0x82 | 0x84 => in_word,
        // Signs, but for apostrophes, dashes and the ellipsis, which may stand between two words.
        0x80 | 0x83 | 0x86..=0x89 | 0x8b | 0x93..=0x95 | 0x98 | 0x99 | 0x9b => in_word && after.is_ascii_lowercase(),
        // Š, Œ, Ž, Ÿ
        0x8a | 0x8c | 0x8e | 0x9f => before.is_ascii_lowercase() || (in_word && after.is_ascii_lowercase()),
        // š, which is the ö of a Mac: Kšln, but Krško.
        0x9a => is_consonant(before) && is_consonant(after) && after != b'k',
        0xa1..=0xac | 0xae..=0xb3 | 0xb6 | 0xb8..=0xbf | 0xd7 | 0xf7 => {
            before.is_ascii_lowercase() && after.is_ascii_lowercase()
        }
        // Names of German columns: letzteÄnderung.
        0xc4 | 0xd6 | 0xdc => false,
        0xc0..=0xde => before.is_ascii_lowercase(),
        _ => match char::from(byte) {
            // č and ć: Novaèek, Kovaèiæ.
            'è' => is_vowel(after) || after == b'k' || (before == b'a' && ends_word),
            'æ' => is_vowel(before) && ends_word,
            // ě: Nìmec. Italians have ì at the end of words.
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
        let mut western = Western::default();
        western.weigh(&bytes);
        western.is_likely()
    }

    #[test]
    fn languages_of_the_west_read_well() {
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
    fn other_encodings_do_not() {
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
        // Those of DOS, which Excel still writes.
        for bytes in [&b"K\x94ln"[..], b"M\x81ller", b"Andr\x82", b"B\x84cker", b"Gen\x8ave"] {
            let mut western = Western::default();
            western.weigh(bytes);
            assert!(!western.is_likely(), "{bytes:?}");
        }
    }
}
