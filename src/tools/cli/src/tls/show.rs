//! `quorate tls show`: prints what certificates contain.

use quorate_cli_io::error::Failure;
use quorate_cli_io::output::Format;
use quorate_runtime::clock::wall_ms;
use quorate_transport::tls::certificate::{Certificate, date};
use serde_json::json;

use super::ShowArgs;
use super::cert_dir::unreadable;

pub(super) fn run(args: &ShowArgs, format: Format) -> Result<String, Failure> {
    let mut all = Vec::new();
    for file in &args.files {
        let file_name = file.display().to_string();
        let content = std::fs::read(file).map_err(|error| unreadable(file, &error))?;
        let found = Certificate::all(&content)
            .map_err(|error| Failure::error("Invalid certificate", format!("{file_name}: {error}")))?;
        all.extend(found.into_iter().map(|certificate| (file_name.clone(), certificate)));
    }
    let now_s = (wall_ms().as_ms() / 1000) as i64;
    Ok(match format {
        Format::Json => {
            json!({ "certificates": all.iter().map(|(f, c)| as_json(f, c)).collect::<Vec<_>>() }).to_string()
        }
        _ => all
            .iter()
            .map(|(file, certificate)| block(file, certificate, now_s))
            .collect::<Vec<_>>()
            .join("\n"),
    })
}

fn as_json(file: &str, certificate: &Certificate) -> serde_json::Value {
    json!({
        "file": file,
        "subject": certificate.subject,
        "issuer": certificate.issuer,
        "names": certificate.names,
        "ca": certificate.authority,
        "node": certificate.serves && !certificate.authority,
        "not_before_ms": certificate.not_before_s * 1000,
        "not_after_ms": certificate.not_after_s * 1000,
    })
}

pub(super) fn block(file: &str, certificate: &Certificate, now_s: i64) -> String {
    let left = certificate.not_after_s - now_s;
    let left = match left {
        ..=0 => "EXPIRED".to_owned(),
        left => format!("{} days left", left / 86_400),
    };
    let (names, kind) = match (certificate.authority, certificate.serves) {
        (true, _) => ("-".to_owned(), "a CA"),
        (false, true) => (certificate.names.join(", "), "a node or server"),
        (false, false) => ("-".to_owned(), "a client"),
    };
    format!(
        "{file}\n  subject    {}\n  issuer     {}\n  for        {kind}\n  names      {names}\n  not after  {} ({left})\n",
        certificate.subject,
        certificate.issuer,
        date(certificate.not_after_s),
    )
}
