//! Recognizes the names of times that updates leave unchanged, such as `created_at`.

/// How the words start that name the beginning of an entity's life.
const CREATION_STEMS: [&str; 16] = [
    "activat",
    "added",
    "birth",
    "born",
    "creat",
    "enrol",
    "first",
    "insert",
    "install",
    "join",
    "onboard",
    "opened",
    "regist",
    "signedup",
    "signup",
    "subscribed",
];

pub(super) fn is_creation_time(name: &str) -> bool {
    let name = name.replace("_up_", "up_");
    let has_word = |stem: &&str| name.split('_').any(|word| word.starts_with(*stem));
    CREATION_STEMS.iter().any(has_word) && !["last", "updat", "modif"].iter().any(has_word)
}
