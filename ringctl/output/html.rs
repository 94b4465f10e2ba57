//! What the pages of `doctor`, `ui` and `replay` share: the style sheet, the document and its figures.

pub const STYLE: &str = include_str!("page.css");
/// The number of member colours in the style sheet.
const COLOURS: usize = 7;

/// A whole page around the HTML of its body.
pub fn document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang='en'><head><meta charset='utf-8'>\n\
         <meta http-equiv='Content-Security-Policy' content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name='viewport' content='width=device-width, initial-scale=1'>\n\
         <title>{}</title><style>{STYLE}</style></head><body>\n{body}</body></html>\n",
        escape(title)
    )
}

pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

pub fn colour(member: usize) -> String {
    format!("c{}", member % COLOURS)
}

pub fn figure(title: &str, note: &str, body: &str) -> String {
    let body = if body.is_empty() {
        "<p class='empty'>Nothing to draw</p>"
    } else {
        body
    };
    let [title, note] = [title, note].map(escape);
    format!("<figure><figcaption><h3>{title}</h3><p>{note}</p></figcaption>{body}</figure>\n")
}
