//! Keeps control characters away from terminals. Labels and reasons come from other people, and could overwrite a
//! plan or the clipboard.

/// The sequences of this program's own colours, after the escape character.
const STYLES: [&str; 8] = ["[0m", "[1m", "[31m", "[32m", "[39m", "[38;5;9m", "[38;5;10m", "[38;5;11m"];

/// The text with `?` for each control character, except for line ends, tabs and colours.
pub(super) fn harmless(text: &str) -> String {
    let is_style = |at: usize| STYLES.iter().any(|style| text[at + 1..].starts_with(style));
    let is_kept = |at, c: char| !c.is_control() || c == '\n' || c == '\t' || c == '\u{1b}' && is_style(at);
    text.char_indices().map(|(at, c)| if is_kept(at, c) { c } else { '?' }).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_colours_reach_the_terminal() {
        let text = "\u{1b}[31mré\u{1b}[0m\n\u{1b}]52;c;x\u{7}\r\u{9b}2J\u{1b}";
        assert_eq!(super::harmless(text), "\u{1b}[31mré\u{1b}[0m\n?]52;c;x???2J?");
    }
}
