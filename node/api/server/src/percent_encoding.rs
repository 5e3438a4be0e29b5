//! Percent-encoding in the parts of a URL other than its query.

use url::form_urlencoded;

/// Decodes `%XX` escapes.
pub(crate) fn percent_decode(text: &str) -> String {
    if !text.contains('%') {
        return text.to_owned();
    }
    // These characters are special in a form, but not in a path, a user or a password.
    let escaped = text.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
    form_urlencoded::parse(escaped.as_bytes()).map(|(decoded, _)| decoded).collect()
}
