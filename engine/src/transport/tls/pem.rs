//! Reads PEM files as editors and shell commands leave them.
//!
//! rustls only sees a marker such as `-----BEGIN CERTIFICATE-----` at the very start of a line, and silently skips the
//! section otherwise.

use tokio_rustls::rustls::pki_types::pem::Error;

const DASHES: &str = "-----";

/// Returns the sections of a file in ASCII, with each marker on its own line. A marker that follows other text outside
/// a section does not count, so a certificate that is commented out stays untrusted.
pub fn normalized(file: &[u8]) -> Vec<u8> {
    // PEM is ASCII, so this drops byte order marks and decodes UTF-16, even where `cat` has mixed encodings.
    let text: String = file.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte)).collect();
    let mut lines = Vec::new();
    let mut in_section = false;
    for line in text.split(['\n', '\r']) {
        let mut rest = line.trim();
        while !rest.is_empty() {
            let (piece, after) = match marker_length(rest) {
                Some(length) => {
                    in_section = rest.starts_with("-----BEGIN ");
                    rest.split_at(length)
                }
                None if in_section => rest.split_at(rest.find("-----END ").filter(|at| *at > 0).unwrap_or(rest.len())),
                // rustls reports a damaged marker.
                None if rest.starts_with(DASHES) => (rest, ""),
                None => break,
            };
            lines.push(piece);
            rest = after.trim_start();
        }
    }
    lines.join("\n").into_bytes()
}

/// Whether a [`normalized`] file has a section with this label.
pub fn has_section(text: &[u8], label: &str) -> bool {
    String::from_utf8_lossy(text).contains(&format!("-----BEGIN {label}-----"))
}

/// Returns the length of the marker that `text` starts with, if any.
fn marker_length(text: &str) -> Option<usize> {
    let label = text.strip_prefix("-----BEGIN ").or_else(|| text.strip_prefix("-----END "))?;
    Some(text.len() - label.len() + label.find(DASHES)? + DASHES.len())
}

/// Explains why a file with PEM sections cannot be read.
pub fn damage(error: &Error) -> String {
    let why = match error {
        Error::MissingSectionEnd { .. } => "its last section has no END line",
        Error::IllegalSectionStart { .. } => "a BEGIN line is malformed",
        _ => "a section is not valid base64",
    };
    format!("is not in PEM format: {why}; copy the whole file again")
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::CertificateDer;
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nb25l\n-----END CERTIFICATE-----\n";
    const TWO: &str = "-----BEGIN CERTIFICATE-----\ndHdv\n-----END CERTIFICATE-----\n";

    fn sections(file: &[u8]) -> Result<Vec<String>, String> {
        CertificateDer::pem_slice_iter(&normalized(file))
            .map(|der| der.map(|der| String::from_utf8_lossy(&der).into_owned()).map_err(|e| damage(&e)))
            .collect()
    }

    #[test]
    fn no_certificate_is_lost_however_two_files_were_saved_and_joined() {
        let forms: [fn(&str) -> Vec<u8>; 10] = [
            |text| text.into(),
            |text| text.trim_end().into(),
            |text| format!("\u{feff}{}", text.trim_end()).into(),
            |text| text.replace('\n', "\r\n").into(),
            |text| text.replace('\n', "\r").into(),
            |text| text.replace('\n', " ").into(),
            |text| format!("\t{}", text.replace('\n', "\u{a0}\n  ")).into(),
            |text| format!("subject=CN = Köln\n{text}").into(),
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        for (first, second) in forms.iter().flat_map(|first| forms.iter().map(move |second| (first, second))) {
            let file = [first(ONE), second(TWO)].concat();
            assert_eq!(sections(&file).unwrap(), ["one", "two"], "{:?}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn a_certificate_that_is_commented_out_is_not_read() {
        for comment in [format!("#{ONE}"), ONE.lines().map(|line| format!("# {line}\n")).collect()] {
            assert_eq!(sections(format!("{comment}{TWO}").as_bytes()).unwrap(), ["two"]);
        }
    }

    #[test]
    fn a_damaged_section_is_an_error() {
        let cases = [
            ("-----END CERTIFICATE-----", "", "has no END line"),
            ("BEGIN CERTIFICATE-----", "BEGIN CERTIFICATE--", "BEGIN line is malformed"),
            ("dHdv", "d?dv", "not valid base64"),
        ];
        for (good, bad, reason) in cases {
            let error = sections(format!("{ONE}{}", TWO.replace(good, bad)).as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
