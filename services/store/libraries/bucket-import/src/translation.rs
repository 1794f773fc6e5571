//! Rewrites settings that Garage returns, but S3 refuses, into their standard form.
//!
//! This works on the text: Garage writes these elements without attributes, and `<` is escaped in
//! values. Any other document stays as it is, and this store validates the result.

const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];
/// What scripts read from the responses of S3, besides the headers that browsers always expose.
const EXPOSED: [&str; 7] = [
    "ETag",
    "Accept-Ranges",
    "Content-Range",
    "Content-Encoding",
    "Content-Disposition",
    "Location",
    "x-amz-version-id",
];

/// The standard form of the setting `name`; `None` if it has no effect. `note` receives what the
/// operator should check.
pub(crate) fn to_standard(name: &str, document: Vec<u8>, note: impl Fn(&str)) -> Option<Vec<u8>> {
    match (name, std::str::from_utf8(&document)) {
        ("lifecycle", Ok(xml)) => Some(lifecycle(xml, note).into()),
        ("cors", Ok(xml)) => {
            let xml = cors(xml, note);
            xml.contains("CORSRule").then(|| xml.into())
        }
        _ => Some(document),
    }
}

fn lifecycle(xml: &str, note: impl Fn(&str)) -> String {
    let xml = replace_elements(xml, "Date", |date| match date.contains('T') {
        true => vec![date.into()],
        false => vec![format!("{date}T00:00:00Z")],
    });
    replace_elements(&xml, "Rule", |rule| {
        if rule.contains("<Filter") || rule.contains("<Prefix") {
            return vec![rule.into()];
        }
        note("A lifecycle rule has no filter. As in the old store, it applies to all objects");
        vec![format!("<Filter/>{rule}")]
    })
}

fn cors(xml: &str, note: impl Fn(&str)) -> String {
    let xml = replace_elements(xml, "ExposeHeader", |header| {
        if header != "*" {
            return vec![header.into()];
        }
        note(&format!(
            "A CORS rule exposes the header *. Here it exposes {}",
            EXPOSED.join(", ")
        ));
        EXPOSED.map(String::from).into()
    });
    replace_elements(&xml, "CORSRule", |rule| {
        // No S3 operation has another method, and a preflight request needs no rule for OPTIONS.
        let rule = replace_elements(rule, "AllowedMethod", |method| {
            let meant = METHODS
                .into_iter()
                .filter(|one| method == "*" || method == *one);
            meant.map(String::from).collect()
        });
        Vec::from_iter(rule.contains("AllowedMethod").then_some(rule))
    })
}

/// Replaces each element `name` with one for each content that `replace` returns.
fn replace_elements(mut xml: &str, name: &str, replace: impl Fn(&str) -> Vec<String>) -> String {
    let (open, close, mut result) = (format!("<{name}>"), format!("</{name}>"), String::new());
    while let Some((before, rest)) = xml.split_once(&open)
        && let Some((content, after)) = rest.split_once(&close)
    {
        result += before;
        for content in replace(content) {
            result.extend([open.as_str(), &content, &close]);
        }
        xml = after;
    }
    result + xml
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn text_around_elements_is_kept(xml in "(</?(Rule|Date)>|[aé<>/]){0,30}") {
            assert_eq!(replace_elements(&xml, "Rule", |content| vec![content.into()]), xml);
        }
    }
}
