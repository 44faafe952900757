//! `quorate tls init`, `issue` and `renew`: create a CA, and issue and renew certificates with it.

use quorate_cli_io::error::{Failure, quote};
use quorate_runtime::random;
use quorate_transport::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};
use quorate_transport::tls::certificate::{Certificate, date};
use serde_json::{Value, json};

use super::cert_dir::{TlsDir, read};
use super::{CA_DAYS, InitArgs, IssueArgs, RenewArgs, failed, for_days, hosts};

const CA_NAME: &str = "Quorate development CA";
const CLIENT: &str = "client";

/// The certificates that a command wrote, for both output formats.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) text: String,
    pub(super) json: Value,
}

impl Report {
    fn new(text: String, dir: &TlsDir, names: &[String], validity: Validity) -> Self {
        let certificate = |name: &String| {
            json!({
                "name": name,
                "cert_file": dir.cert(name).display().to_string(),
                "key_file": dir.key(name).display().to_string(),
                "not_after_ms": validity.not_after_s * 1000,
            })
        };
        let certificates: Vec<Value> = names.iter().map(certificate).collect();
        Self {
            text,
            json: json!({ "ca_file": dir.ca_cert().display().to_string(), "certificates": certificates }),
        }
    }
}

/// Creates a CA, a certificate for each node, and one client certificate.
pub(super) fn init(args: &InitArgs) -> Result<Report, Failure> {
    let nodes: Vec<String> = (1..=args.nodes).map(|id| format!("node-{id}")).collect();
    let names = [nodes.as_slice(), &[CLIENT.to_owned()]].concat();
    let dir = TlsDir::create(&args.dir)?;
    dir.ensure_all_absent(&names)?;
    // A unique name makes a certificate from another CA fail with an "unknown issuer" error.
    let name = format!("{CA_NAME} {:016x}", random::bits64());
    let ca = CertificateAuthority::new(&name, for_days(CA_DAYS)).map_err(failed)?;
    let validity = for_days(args.days);
    let mut issued = Vec::new();
    for name in &nodes {
        let made = ca.issue(name, &hosts(name, &args.hosts), CertificatePurpose::Node, validity);
        issued.push((name.as_str(), made.map_err(failed)?));
    }
    issued.push((CLIENT, ca.issue(CLIENT, &[], CertificatePurpose::Client, validity).map_err(failed)?));
    dir.write_ca(&ca)?;
    issued.iter().try_for_each(|(name, made)| dir.write(name, made))?;
    Ok(Report::new(next_steps(&dir, &nodes, args), &dir, &names, validity))
}

fn next_steps(dir: &TlsDir, nodes: &[String], args: &InitArgs) -> String {
    let file = |path: std::path::PathBuf| quote(&path.display().to_string());
    let ca = file(dir.ca_cert());
    let first = &nodes[0];
    let last = &nodes[nodes.len() - 1];
    let made = if nodes.len() == 1 { first.clone() } else { format!("{first} to {last}") };
    // A wildcard is not an address.
    let host =
        args.hosts.iter().map(String::as_str).find(|host| !host.starts_with('*')).unwrap_or("localhost");
    let url_host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!(
        "Created a CA, and certificates for {made} and for a client, in {dir}. They are valid for {days} \
         days.\n\nStart each node with its own certificate:\n  quorate serve --tls-cert {cert} --tls-key \
         {key} --tls-ca {ca} …\n\nConnect to it:\n  quorate --endpoint https://{url_host}:7070 --ca-file \
         {ca} status\n  curl --cacert {ca} https://{url_host}:7070/livez\n  redis-cli --tls --cacert {ca} \
         -h {host} -p 7270 ping\n\nDo not copy ca.key to the nodes: anyone with that key can impersonate any node.",
        dir = args.dir.display(),
        days = args.days,
        cert = file(dir.cert(first)),
        key = file(dir.key(first)),
    )
}

/// Issues a certificate.
pub(super) fn issue(args: &IssueArgs) -> Result<Report, Failure> {
    let dir = TlsDir::open(&args.dir);
    check_name(&args.name)?;
    dir.ensure_absent(&args.name)?;
    let ca = dir.read_ca()?;
    let (purpose, hosts) = match args.client {
        true => (CertificatePurpose::Client, Vec::new()),
        false => (CertificatePurpose::Node, hosts(&args.name, &args.hosts)),
    };
    let validity = for_days(args.days);
    let issued = ca.issue(&args.name, &hosts, purpose, validity).map_err(failed)?;
    dir.write(&args.name, &issued)?;
    let text = format!("Wrote {} and {}", dir.cert(&args.name).display(), dir.key(&args.name).display());
    Ok(Report::new(text, &dir, std::slice::from_ref(&args.name), validity))
}

/// Renews certificates, so that they are valid for longer.
pub(super) fn renew(args: &RenewArgs) -> Result<Report, Failure> {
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

        // Only a node's certificate allows server authentication, which `serves` reports.
        let purpose = if old.serves { CertificatePurpose::Node } else { CertificatePurpose::Client };
        let subject = old.subject.strip_prefix("CN=").unwrap_or(name);
        let renewed = ca.renew(&read(&dir.key(name))?, subject, &old.names, purpose, validity);
        dir.replace(name, &renewed.map_err(failed)?)?;
        lines.push(format!("{name} is valid until {}", date(validity.not_after_s as i64)));
    }
    Ok(Report::new(lines.join("\n"), &dir, &args.names, validity))
}

/// Rejects names that are not simple file names, so that all files stay in the directory.
fn check_name(name: &str) -> Result<(), Failure> {
    match name.is_empty() || name.contains(['/', '\0']) || name.starts_with('.') {
        true => Err(Failure::usage("Invalid certificate name", format!("{name:?} is not a valid file name"))),
        false => Ok(()),
    }
}
