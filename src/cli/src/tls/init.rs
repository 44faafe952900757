//! `quorate tls init`: creates a CA, a certificate for each node and one for a client, and prints the next
//! steps.

use quorate_net::tls::ca::{CertificateAuthority, Purpose};
use quorate_util::random;

use super::cert_dir::TlsDir;
use super::{CA_DAYS, InitArgs, failed, for_days, hosts};
use crate::error::{Failure, quote};

/// The prefix of the CA's subject name.
const CA_NAME: &str = "Quorate development CA";
/// The name of the client's certificate.
const CLIENT: &str = "client";

/// Creates the certificates. Returns the text for the user.
pub(super) fn run(args: &InitArgs) -> Result<String, Failure> {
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
        let made = ca.issue(name, &hosts(name, &args.hosts), Purpose::Node, validity);
        issued.push((name.as_str(), made.map_err(failed)?));
    }
    issued.push((CLIENT, ca.issue(CLIENT, &[], Purpose::Client, validity).map_err(failed)?));
    dir.write_ca(&ca)?;
    issued.iter().try_for_each(|(name, made)| dir.write(name, made))?;
    Ok(next_steps(&dir, &nodes, args))
}

fn next_steps(dir: &TlsDir, nodes: &[String], args: &InitArgs) -> String {
    let file = |path: std::path::PathBuf| quote(&path.display().to_string());
    let ca = file(dir.ca_cert());
    let (first, last) = (&nodes[0], &nodes[nodes.len() - 1]);
    let made = if nodes.len() == 1 { first.clone() } else { format!("{first} to {last}") };
    format!(
        "Created a CA, and certificates for {made} and for a client, in {dir}. They are valid for {days} \
         days.\n\nStart each node with its own certificate:\n  quorate serve --tls-cert {cert} --tls-key \
         {key} --tls-ca {ca} …\n\nConnect to it:\n  quorate --endpoint https://localhost:7070 --ca-file \
         {ca} status\n  curl --cacert {ca} https://localhost:7070/livez\n  redis-cli --tls --cacert {ca} \
         -p 7270 ping\n\nDo not copy ca.key to the nodes: anyone with that key can impersonate any node.",
        dir = args.dir.display(),
        days = args.days,
        cert = file(dir.cert(first)),
        key = file(dir.key(first)),
    )
}
