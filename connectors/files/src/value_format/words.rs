//! Word lists: null markers, booleans, month and weekday names, and labels of totals.

/// The null marker of database exports. It applies to every type, including strings.
pub(crate) const NULL_MARK: &str = "\\N";

/// The words that programs write for null. In string columns, most of them are ordinary values.
const MISSING: [&str; 25] = [
    "null", "NULL", "Null", "(null)", "\\N", "None", "none", "NaN", "nan", "NAN", "-NaN", "-nan", "NaT", "NA", "N/A",
    "n/a", "<NA>", "#N/A", "#NA", "#N/A N/A", "#NV", "1.#IND", "-1.#IND", "1.#QNAN", "-1.#QNAN",
];

/// Spreadsheet error values.
const ERRORS: [&str; 7] = ["#DIV/0!", "#REF!", "#VALUE!", "#NAME?", "#NUM!", "#NULL!", "#####"];

/// True and false, as programs and spreadsheets in many languages write them.
const BOOLS: [(&str, &str); 17] = [
    ("true", "false"),
    ("t", "f"),
    ("yes", "no"),
    ("y", "n"),
    ("1", "0"),
    ("1.0", "0.0"),
    ("on", "off"),
    ("wahr", "falsch"),
    ("ja", "nein"),
    ("vrai", "faux"),
    ("oui", "non"),
    ("verdadero", "falso"),
    ("verdadeiro", "falso"),
    ("vero", "falso"),
    ("waar", "onwaar"),
    ("prawda", "fałsz"),
    ("истина", "ложь"),
];

/// Unambiguous prefixes of month names in English, German, French and Spanish.
const MONTHS: [&[&str]; 12] = [
    &["jan", "jän", "ene"],
    &["feb", "fév", "fev"],
    &["mar", "mär", "mrz"],
    &["apr", "avr", "abr"],
    &["may", "mai"],
    &["jun", "juin"],
    &["jul", "juil"],
    &["aug", "aoû", "aou", "ago"],
    &["sep"],
    &["oct", "okt"],
    &["nov"],
    &["dec", "dez", "déc", "dic"],
];

const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// The labels that people and pivot tables give to totals, in many languages.
const TOTALS: [&str; 83] = [
    "total",
    "totals",
    "grand total",
    "total result",
    "overall",
    "overall total",
    "subtotal",
    "sub total",
    "sub-total",
    "sum",
    "gesamtergebnis",
    "gesamtsumme",
    "gesamt",
    "insgesamt",
    "summe",
    "zwischensumme",
    "teilergebnis",
    "ergebnis",
    "total général",
    "total general",
    "sous-total",
    "somme",
    "ensemble",
    "suma total",
    "suma",
    "total geral",
    "soma",
    "totale complessivo",
    "totale generale",
    "totale",
    "subtotale",
    "somma",
    "eindtotaal",
    "totaal",
    "subtotaal",
    "som",
    "totalsumma",
    "totalt",
    "summa",
    "hovedtotal",
    "i alt",
    "totalsum",
    "kaikki yhteensä",
    "yhteensä",
    "suma końcowa",
    "razem",
    "ogółem",
    "łącznie",
    "celkový součet",
    "celkem",
    "součet",
    "celkový súčet",
    "celkom",
    "spolu",
    "súčet",
    "végösszeg",
    "összesen",
    "skupna vsota",
    "skupaj",
    "sveukupni zbroj",
    "ukupno",
    "genel toplam",
    "toplam",
    "γενικό άθροισμα",
    "σύνολο",
    "общий итог",
    "итого",
    "всего",
    "сумма",
    "загальний підсумок",
    "усього",
    "всього",
    "разом",
    "обща сума",
    "общо",
    "total keseluruhan",
    "tổng cộng",
    "総計",
    "合計",
    "总计",
    "合计",
    "總計",
    "총합계",
];

/// Whether the text is the label of a total, ignoring case and a trailing colon.
pub(crate) fn is_total(text: &str) -> bool {
    TOTALS.contains(&text.trim().trim_end_matches(':').trim_end().to_lowercase().as_str())
}

/// Parses a full or abbreviated month name to its number, starting at 1.
pub(super) fn month(word: &str) -> Option<u32> {
    let word = word.to_lowercase();
    let at = MONTHS.iter().position(|names| names.iter().any(|name| word.starts_with(name)))?;
    Some(at as u32 + 1)
}

/// Whether a word is a full or abbreviated English weekday name.
pub(super) fn is_weekday(word: &str) -> bool {
    let word = word.to_lowercase();
    WEEKDAYS.iter().any(|name| word.starts_with(name))
}

/// Whether the text means null in a numeric, time or boolean column.
pub(super) fn is_missing(text: &str) -> bool {
    // A leading digit rules out almost all values.
    !text.as_bytes().first().is_some_and(u8::is_ascii_digit) && (text.is_empty() || MISSING.contains(&text))
        || text.starts_with("1.#") && MISSING.contains(&text)
}

/// Whether a word means null in a string column, provided that the file's other columns use such words. The remaining
/// markers can be real strings: NA is a country code, and None can be an answer.
pub(crate) fn is_null(text: &str) -> bool {
    matches!(text, "NULL" | "null" | "(null)" | "<NA>")
}

/// Whether a spreadsheet has written an error for a value.
pub(super) fn is_spreadsheet_error(text: &str) -> bool {
    text.starts_with('#') && ERRORS.iter().any(|error| text.starts_with(error))
}

/// Parses a boolean, ignoring case.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "true" | "True" | "TRUE" | "1" => return Some(true),
        "false" | "False" | "FALSE" | "0" => return Some(false),
        _ => {}
    }
    let text = text.to_lowercase();
    BOOLS.iter().find_map(|(yes, no)| (text == *yes).then_some(true).or((text == *no).then_some(false)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_ignore_case_and_no_word_means_both() {
        for (text, wanted) in [
            ("T", true),
            ("f", false),
            ("YES", true),
            ("Falsch", false),
            ("FALSO", false),
            ("1.0", true),
            ("FAŁSZ", false),
        ] {
            assert_eq!(parse_bool(text), Some(wanted), "{text}");
        }
        for text in ["", "2", "tr", "maybe", "-1", "01"] {
            assert_eq!(parse_bool(text), None, "{text}");
        }
        for (yes, _) in BOOLS {
            assert!(BOOLS.iter().all(|(_, no)| *no != yes), "{yes}");
        }
    }

    #[test]
    fn totals_are_recognized_in_many_languages() {
        for text in ["Total", "GRAND TOTAL", " Summe: ", "Gesamtergebnis", "Total général", "Totalt", "Razem", "Celkem"]
        {
            assert!(is_total(text), "{text}");
        }
        for text in ["", "Total Wine", "Summer"] {
            assert!(!is_total(text), "{text}");
        }
        assert!(TOTALS.iter().all(|word| word.to_lowercase() == *word));
    }

    #[test]
    fn missing_values_are_known_by_their_words() {
        for text in MISSING.into_iter().chain(["", NULL_MARK]) {
            assert!(is_missing(text), "{text}");
        }
        for text in ["0", "1.5", "-", "Nan", "no", "nil"] {
            assert!(!is_missing(text), "{text}");
        }
        assert!(is_spreadsheet_error("#DIV/0!"));
        assert!(is_spreadsheet_error("########"));
        assert!(!is_spreadsheet_error("#N/A"));
    }
}
