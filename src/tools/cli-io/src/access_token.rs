//! The access token with which a command authenticates.

use std::ffi::OsString;
use std::path::Path;

use hyper::header::HeaderValue;
use quorate_auth::limits::TOKEN_BYTES_MAX;
use quorate_config::{Secret, text_file};

use crate::error::Failure;

/// The environment variable that contains the token. There is no flag for the token, because other users
/// can see a process's arguments.
pub(crate) const TOKEN_ENV: &str = "QUORATE_TOKEN";

/// Returns the token to send, as the value of `Authorization`. It comes from the file, or else from the
/// variable. An empty variable counts as unset.
///
/// # Errors
/// Fails if the file cannot be read, or if the text is not a token.
pub(crate) fn authorization(
    file: Option<&Path>,
    variable: Option<OsString>,
) -> Result<Option<HeaderValue>, Failure> {
    let secret = match (file, variable.filter(|text| !text.is_empty())) {
        (Some(file), _) => read(file)?,
        (None, Some(variable)) => variable.into_string().map_err(|_| invalid_token())?,
        (None, None) => return Ok(None),
    };
    header(&Secret::new(secret.trim())).map(Some)
}

fn read(file: &Path) -> Result<String, Failure> {
    let text = text_file::read_to_string(file).map_err(|error| {
        Failure::usage("The token file cannot be read", format!("{}: {error}", file.display()))
    })?;
    if text.trim().is_empty() {
        return Err(Failure::usage("The token file is empty", file.display().to_string())
            .hint("a secret is shown only once; if it is lost, revoke the token and create another"));
    }
    Ok(text)
}

fn header(secret: &Secret) -> Result<HeaderValue, Failure> {
    let fits = (1..=TOKEN_BYTES_MAX).contains(&secret.expose().len());
    let value = HeaderValue::from_str(&format!("Bearer {}", secret.expose())).ok().filter(|_| fits);
    let mut value = value.ok_or_else(invalid_token)?;
    value.set_sensitive(true);
    Ok(value)
}

fn invalid_token() -> Failure {
    Failure::usage("Invalid token", "a token is a single line of letters, digits and punctuation")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exit;

    #[test]
    fn token_file_overrides_env_and_is_redacted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "from-file\n").unwrap();
        let both = authorization(Some(file.path()), Some("from-variable".into())).unwrap().unwrap();
        assert_eq!(both.as_bytes(), b"Bearer from-file");
        assert!(!format!("{both:?}").contains("from-file"));
        let variable = authorization(None, Some("from-variable".into())).unwrap().unwrap();
        assert_eq!(variable.as_bytes(), b"Bearer from-variable");
        assert!(authorization(None, None).unwrap().is_none());
    }

    #[test]
    fn empty_token_file_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let failure = format!("{:?}", authorization(Some(file.path()), None).unwrap_err());
        assert!(failure.contains(file.path().to_str().unwrap()), "{failure}");
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        for bad in [" \n", "a\nb", &"x".repeat(TOKEN_BYTES_MAX + 1)] {
            let failure = authorization(None, Some(bad.into())).err();
            assert!(failure.is_some_and(|failure| failure.exit == Exit::Usage), "{bad}");
        }
        assert!(authorization(Some(Path::new("/nonexistent")), None).is_err());
    }
}
