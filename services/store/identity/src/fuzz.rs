//! The entry point for the fuzzer: the parameters, credentials and codes of a request.

use crate::approval::Code;
use crate::authorization::{Redirect, find_error};
use crate::form::Form;
use crate::sealing::{Purpose, SealingKey};
use members::Application;

const URI: &str = "https://a.org/back";

/// The bytes are a query, whose parameter `header` stands for `Authorization`. Returns whether it
/// is a valid authorization request.
pub fn request(bytes: &[u8]) -> bool {
    let Some(form) = Form::parse(bytes) else {
        return false;
    };
    let code = SealingKey::new([1; 32]).open::<Code>(Purpose::Code, form.text("code"), 0);
    assert!(code.is_none(), "forged");
    let application = Application {
        redirect_uris: vec![URI.into()],
        ..Application::default()
    };
    let Some(redirect) = Redirect::parse(&form, &application) else {
        return false;
    };
    let url = redirect.url("issuer", &[("code", "c")]);
    assert!(url.starts_with(URI) && url.bytes().all(|byte| byte.is_ascii_graphic()));
    assert!(url.matches(['?', '#', '&']).count() <= 3, "injected");
    form.client(form.text("header")).is_some() && find_error(&form, false).is_none()
}

/// Valid requests.
pub fn seeds() -> Vec<Vec<u8>> {
    let (start, long) = ("response_type=code&state=a%26b", "A".repeat(43));
    let ends = [
        format!("client_id=a&code_challenge_method=S256&code_challenge={long}&prompt=none"),
        format!("header=Basic+YTpi&max_age=5&response_mode=fragment&code={long}{long}"),
    ];
    Vec::from(ends.map(|end| format!("{start}&redirect_uri={URI}&{end}").into_bytes()))
}
