//! Formats the errors of tonic, hyper and rustls.

use std::error::Error as _;

use tonic::Status;

/// Generic messages in which tonic and hyper wrap every error. They carry no information.
const WRAPPINGS: [&str; 4] = [
    "transport error",
    "connection error",
    "error reading a body from connection",
    "h2 protocol error: error reading a body from connection",
];

/// Formats an error together with its causes, which tonic omits.
pub fn chain(error: &dyn std::error::Error) -> String {
    join_causes(&error.to_string(), error.source())
}

/// Returns the message of a status, followed by the messages of its causes. The status's own `Display` is not used,
/// because it prints all fields in Rust's debug format.
pub fn of_status(status: &Status) -> String {
    join_causes(status.message(), status.source())
}

/// Joins the messages of an error and its causes, without duplicates. The [`WRAPPINGS`] are dropped unless nothing
/// else remains.
fn join_causes(first: &str, mut cause: Option<&(dyn std::error::Error + 'static)>) -> String {
    let mut words = vec![first.to_owned()];
    while let Some(error) = cause {
        // rustls ends some texts with a link to its manual.
        let more = error.to_string();
        let more = more.split(": https://").next().unwrap_or_default();
        if !words.iter().any(|word| word.contains(more)) {
            words.push(more.to_owned());
        }
        cause = error.source();
    }
    let informative = |word: &String| !WRAPPINGS.contains(&word.as_str());
    if words.iter().any(informative) {
        words.retain(informative);
    }
    words.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Layer(&'static str, #[source] Option<Box<Layer>>);

    #[test]
    fn repeated_and_generic_causes_are_omitted() {
        const EOF: &str =
            "peer closed connection without sending TLS close_notify: https://docs.rs/rustls/latest/manual";
        let table: [(&[&'static str], &str); 6] = [
            (&["broken pipe"], "broken pipe"),
            (&["transport error"], "transport error"),
            (&["transport error", "transport error", "connection error"], "transport error: connection error"),
            (&["transport error", "connection error", "broken pipe"], "broken pipe"),
            (&["transport error", EOF, EOF], "peer closed connection without sending TLS close_notify"),
            (&["tcp connect error: refused", "connection error", "refused"], "tcp connect error: refused"),
        ];
        for (layers, text) in table {
            let error = layers.iter().rev().fold(None, |inner, text| Some(Box::new(Layer(text, inner)))).unwrap();
            assert_eq!(chain(&*error), text);
        }
    }
}
