//! PEM files as editors, shells and web forms save them.

/// Returns the text in UTF-8, without byte order marks, blank lines and white space around lines.
/// Every line ends with a line feed.
#[must_use]
pub fn normalize_pem(bytes: &[u8]) -> String {
    // Windows PowerShell redirects output to UTF-16.
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    // Concatenated files have a mark in the middle, or lack a line break between two sections.
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = text.split(['\r', '\n', '\u{feff}']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_variants_give_the_clean_text() {
        let section = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let clean = section.repeat(2);
        let marked = format!("\u{feff}{section}").repeat(2);
        let variants: [Vec<u8>; 8] = [
            clean.clone().into_bytes(),
            clean.replace('\n', "\r\n").into_bytes(),
            clean.replace('\n', " \t\n\n \u{a0}").into_bytes(),
            format!("  {clean}").into_bytes(),
            section.trim_end().repeat(2).into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into_bytes(),
        ];
        for variant in variants {
            assert_eq!(normalize_pem(&variant), clean);
        }
    }
}
