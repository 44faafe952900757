//! Masks the credentials in URLs, so that they reach neither a terminal nor a log.

/// The text that replaces credentials.
pub const MASK: &str = "***";

/// Masks the user information and the query of a URL or address, which may be malformed. A password may
/// contain any character, so everything up to the last `@` is masked. In text without a scheme, only a
/// `user:password@` is masked.
pub fn redact_url(url: &str) -> String {
    let is_scheme = |text: &str| !text.contains([':', '@']);
    let start = url.find("://").filter(|end| is_scheme(&url[..*end])).map(|end| end + "://".len());
    let (scheme, rest) = url.split_at(start.unwrap_or(0));
    let (user, rest) = match rest.rsplit_once('@') {
        Some((user, host)) if start.is_some() || user.contains(':') => (format!("{MASK}@"), host),
        _ => (String::new(), rest),
    };
    match rest.split_once('?') {
        Some((before, _)) if start.is_some() => format!("{scheme}{user}{before}?{MASK}"),
        _ => format!("{scheme}{user}{rest}"),
    }
}

/// Masks the user information of all URLs in a message.
pub fn redact_urls_in(message: &str) -> String {
    let mut redacted = String::with_capacity(message.len());
    for token in message.split_inclusive(char::is_whitespace) {
        let parts = token.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
        match parts {
            // In `http://host/@name` the `@` belongs to the path.
            Some((scheme, (user, host))) if user.contains(':') || !user.contains('/') => {
                redacted += &format!("{scheme}://{MASK}@{host}");
            }
            _ => redacted += token,
        }
    }
    redacted
}

/// Returns whether a URL with a scheme has user information.
pub fn has_credentials(url: &str) -> bool {
    let Some((_, rest)) = url.split_once("://") else { return false };
    let Some((user, _)) = rest.rsplit_once('@') else { return false };
    let Some((authority, _)) = user.split_once('/') else { return true };
    // A password may contain a slash. Then the text before the slash is not `HOST[:PORT]`.
    let port = authority.rsplit(']').next().and_then(|rest| rest.split_once(':'));
    authority.contains('@') || port.is_some_and(|(_, port)| port.parse::<u16>().is_err())
}
