//! `quorate tls issue` and `quorate tls renew`: issue and renew certificates with an existing CA.

use quorate_net::tls::ca::Purpose;
use quorate_net::tls::certificate::{Certificate, date};

use super::cert_dir::{TlsDir, read};
use super::{IssueArgs, RenewArgs, failed, for_days, hosts};
use crate::error::Failure;

/// Issues a certificate. Returns the text for the user.
pub(super) fn issue(args: &IssueArgs) -> Result<String, Failure> {
    let dir = TlsDir::open(&args.dir);
    check_name(&args.name)?;
    dir.ensure_absent(&args.name)?;
    let ca = dir.read_ca()?;
    let (purpose, hosts) = match args.client {
        true => (Purpose::Client, Vec::new()),
        false => (Purpose::Node, hosts(&args.name, &args.hosts)),
    };
    let issued = ca.issue(&args.name, &hosts, purpose, for_days(args.days)).map_err(failed)?;
    dir.write(&args.name, &issued)?;
    Ok(format!("Wrote {} and {}", dir.cert(&args.name).display(), dir.key(&args.name).display()))
}

/// Renews certificates, so that they are valid for longer. Returns the text for the user.
pub(super) fn renew(args: &RenewArgs) -> Result<String, Failure> {
    let dir = TlsDir::open(&args.dir);
    let ca = dir.read_ca()?;
    let validity = for_days(args.days);
    let mut lines = Vec::new();
    for name in &args.names {
        check_name(name)?;
        let old = Certificate::all(read(&dir.cert(name))?.as_bytes()).map_err(failed)?;
        let old = &old[0];
        if old.authority {
            return Err(failed(format!(
                "{name} is the CA and cannot be renewed: create a new CA, and make the nodes trust both \
                 first"
            )));
        }
        let purpose = if old.serves { Purpose::Node } else { Purpose::Client };
        let subject = old.subject.strip_prefix("CN=").unwrap_or(name);
        let renewed = ca.renew(&read(&dir.key(name))?, subject, &old.names, purpose, validity);
        dir.replace(name, &renewed.map_err(failed)?)?;
        lines.push(format!("{name} is valid until {}", date(validity.not_after_s as i64)));
    }
    Ok(lines.join("\n"))
}

/// Rejects names that are not simple file names, so that all files stay in the directory.
fn check_name(name: &str) -> Result<(), Failure> {
    match name.is_empty() || name.contains(['/', '\0']) || name.starts_with('.') {
        true => Err(Failure::usage("Invalid certificate name", format!("{name:?} is not a valid file name"))),
        false => Ok(()),
    }
}
