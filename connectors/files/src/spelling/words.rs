//! Words that stand for values, missing ones, true and false; those of dates; and those that people write before a sum.

/// How databases mark a missing value of any type. No text is so.
pub(crate) const NULL_MARK: &str = "\\N";

/// What programs write for a value that is missing, blanks apart. In a text they are words like others.
const MISSING: [&str; 25] = [
    "null", "NULL", "Null", "(null)", "\\N", "None", "none", "NaN", "nan", "NAN", "-NaN", "-nan", "NaT", "NA", "N/A",
    "n/a", "<NA>", "#N/A", "#NA", "#N/A N/A", "#NV", "1.#IND", "-1.#IND", "1.#QNAN", "-1.#QNAN",
];

/// Errors of spreadsheets, which are no values.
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

/// The beginnings of the names of months, in English, German, French and Spanish. None is that of two months.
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

/// What people and pivot tables write before a sum, in the languages of spreadsheets.
const SUMS: [&str; 83] = [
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

/// Whether a text is what people write before a sum, in any case and with a colon or without.
pub(crate) fn is_sum(text: &str) -> bool {
    SUMS.contains(&text.trim().trim_end_matches(':').trim_end().to_lowercase().as_str())
}

/// The number of a month, by its name or the beginning of it.
pub(super) fn month(word: &str) -> Option<u32> {
    let word = word.to_lowercase();
    let at = MONTHS.iter().position(|names| names.iter().any(|name| word.starts_with(name)))?;
    Some(at as u32 + 1)
}

/// Whether a word is the name of a day of the week, or the beginning of it.
pub(super) fn is_weekday(word: &str) -> bool {
    let word = word.to_lowercase();
    WEEKDAYS.iter().any(|name| word.starts_with(name))
}

/// Whether a text that should be a number, a time or a truth says that there is none.
pub(super) fn is_missing(text: &str) -> bool {
    // Nearly all values begin with a digit, and are known by it.
    !text.as_bytes().first().is_some_and(u8::is_ascii_digit) && (text.is_empty() || MISSING.contains(&text))
        || text.starts_with("1.#") && MISSING.contains(&text)
}

/// Whether a text is a word that stands for a missing one too where numbers of the same file are missing so. Others may be texts all the
/// same: NA is a country, and None a choice.
pub(crate) fn is_null(text: &str) -> bool {
    matches!(text, "NULL" | "null" | "(null)" | "<NA>")
}

/// Whether a spreadsheet has written an error for a value.
pub(super) fn is_spreadsheet_error(text: &str) -> bool {
    text.starts_with('#') && ERRORS.iter().any(|error| text.starts_with(error))
}

/// True or false, in any case.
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
    fn truth_is_known_in_any_case_and_no_word_means_both() {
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
    fn sums_are_known_in_the_languages_of_spreadsheets() {
        for text in ["Total", "GRAND TOTAL", " Summe: ", "Gesamtergebnis", "Total général", "Totalt", "Razem", "Celkem"]
        {
            assert!(is_sum(text), "{text}");
        }
        for text in ["", "Total Wine", "Summer"] {
            assert!(!is_sum(text), "{text}");
        }
        assert!(SUMS.iter().all(|word| word.to_lowercase() == *word));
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
