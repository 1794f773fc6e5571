//! Compares texts for the option `--search`.

use unicode_normalization::UnicodeNormalization;

/// Letters that Unicode does not decompose.
const PLAIN_LETTERS: [(char, &str); 8] = [
    ('æ', "ae"),
    ('œ', "oe"),
    ('ß', "ss"),
    ('ø', "o"),
    ('ł', "l"),
    ('đ', "d"),
    ('ı', "i"),
    ('ς', "σ"),
];

/// A text without accents and case, like `fold` in the console's `ui/format.js`.
pub(crate) fn fold(text: &str) -> String {
    let mut folded = String::new();
    for letter in text.nfkd().flat_map(char::to_lowercase) {
        match PLAIN_LETTERS.iter().find(|(one, _)| *one == letter) {
            Some((_, plain)) => folded.push_str(plain),
            None if ('\u{300}'..='\u{36f}').contains(&letter) => {}
            None => folded.push(letter),
        }
    }
    folded
}

#[cfg(test)]
mod tests {
    use super::fold;

    #[test]
    fn accents_and_case_are_ignored() {
        assert_eq!(fold("Procès PROCE\u{300}S"), "proces proces");
        assert_eq!(fold("CŒUR Straße Łódź 写真"), "coeur strasse lodz 写真");
    }
}
