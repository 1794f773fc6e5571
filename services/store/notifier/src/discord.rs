//! Alerts in the format of Discord's webhooks.
//!
//! Source: <https://discord.com/developers/docs/resources/webhook#execute-webhook>

use serde_json::json;

/// The maximum length of `content`, in UTF-16 code units.
const CONTENT_UNITS_MAX: usize = 2_000;
/// The message flag that turns off link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;
/// Characters that must be escaped: they start Markdown, mentions, emoji or links.
const MARKUP: &str = "\\*_~`|<>[]#-@:";
/// Webhook ids are snowflakes, which have had at least this many digits since 2015.
const ID_DIGITS_MIN: usize = 17;

/// Whether a path is `/api[/vN]/webhooks/ID/TOKEN`. Discord has several host names. Its `/slack`
/// endpoint accepts our default alert format, so that path does not match.
pub(crate) fn is_webhook(path: &str) -> bool {
    match path.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["api", "webhooks", id, _] | ["api", _, "webhooks", id, _] => {
            id.len() >= ID_DIGITS_MIN && id.bytes().all(|byte| byte.is_ascii_digit())
        }
        _ => false,
    }
}

/// The request body. Findings quote names that users have chosen, so the text is shown literally
/// and notifies nobody.
pub(crate) fn body(text: &str) -> String {
    let (mut content, mut units) = (String::new(), 0);
    for letter in text.trim_end().chars() {
        let is_markup = MARKUP.contains(letter);
        units += letter.len_utf16() + usize::from(is_markup);
        if units >= CONTENT_UNITS_MAX {
            content.push('…');
            break;
        }
        content.extend(is_markup.then_some('\\'));
        content.push(letter);
    }
    json!({"content": content, "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS})
        .to_string()
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use proptest::prelude::*;
    use serde_json::Value;

    #[test]
    fn webhook_is_recognised_by_its_path() {
        assert!(is_webhook("/api/webhooks/223704706495545344/token"));
        assert!(is_webhook("/api/v10/webhooks/223704706495545344/token"));
        assert!(!is_webhook("/api/webhooks/223704706495545344/token/slack"));
        assert!(!is_webhook("/api/webhooks/7/token"));
        assert!(!is_webhook("/"));
    }

    #[test]
    fn mentions_and_markup_stay_text() {
        let body: Value = serde_json::from_str(&body("@everyone <@1> [a](b) \\*\n")).unwrap();
        assert_eq!(body["content"], r"\@everyone \<\@1\> \[a\](b) \\\*");
        assert_eq!(body["allowed_mentions"], json!({"parse": []}));
    }

    proptest! {
        #[test]
        fn content_fits_the_limit(text in "[a*🦀]{1000,1500}") {
            let body: Value = serde_json::from_str(&body(&text)).unwrap();
            let content = body["content"].as_str().unwrap();
            prop_assert!(content.encode_utf16().count() <= CONTENT_UNITS_MAX);
            prop_assert!(text.starts_with(&content.replace(['\\', '…'], "")));
        }
    }
}
