//! A directory of certificates. Each certificate has the files `NAME.pem` and `NAME.key`; the CA's are named
//! `ca`.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_cli_io::error::{Exit, Failure};
use quorate_config::text_file;
use quorate_primitives::durable::{self, NewFile};
use quorate_transport::tls::ca::{CertificateAuthority, Issued};

use super::failed;

const CA_FILE_STEM: &str = "ca";
/// The file mode of a certificate.
const PUBLIC: u32 = 0o644;
/// The file mode of a private key.
const SECRET: u32 = 0o600;

/// A directory of certificates.
pub(super) struct TlsDir(PathBuf);

impl TlsDir {
    pub(super) fn open(dir: &Path) -> Self {
        Self(dir.to_owned())
    }

    pub(super) fn create(dir: &Path) -> Result<Self, Failure> {
        let cannot = |error| failed(format!("{}: {error}", dir.display()));
        durable::create_dir(dir, 0o700).map_err(cannot)?;
        Ok(Self(dir.to_owned()))
    }

    pub(super) fn cert(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.pem"))
    }

    pub(super) fn key(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.key"))
    }

    pub(super) fn ca_cert(&self) -> PathBuf {
        self.cert(CA_FILE_STEM)
    }

    /// Fails if the CA's files or those of any of `names` exist. Called before anything is written.
    pub(super) fn ensure_all_absent(&self, names: &[String]) -> Result<(), Failure> {
        let ca = CA_FILE_STEM.to_owned();
        let all = names.iter().chain([&ca]);
        self.ensure_files_absent(all.flat_map(|name| [self.cert(name), self.key(name)]))
    }

    pub(super) fn ensure_absent(&self, name: &str) -> Result<(), Failure> {
        self.ensure_files_absent([self.cert(name), self.key(name)].into_iter())
    }

    fn ensure_files_absent(&self, mut files: impl Iterator<Item = PathBuf>) -> Result<(), Failure> {
        let Some(existing) = files.find(|file| file.exists()) else { return Ok(()) };
        let detail = format!("{} already exists and will not be overwritten", existing.display());
        Err(Failure::new(Exit::Conflict, "Nothing was written", detail))
    }

    pub(super) fn read_ca(&self) -> Result<CertificateAuthority, Failure> {
        let [cert, key] = [self.cert(CA_FILE_STEM), self.key(CA_FILE_STEM)].map(|file| read(&file));
        CertificateAuthority::open(&cert?, &key?).map_err(failed)
    }

    pub(super) fn write_ca(&self, ca: &CertificateAuthority) -> Result<(), Failure> {
        write_new(&self.key(CA_FILE_STEM), &ca.key(), SECRET)?;
        write_new(&self.cert(CA_FILE_STEM), ca.certificate(), PUBLIC)
    }

    pub(super) fn write(&self, name: &str, issued: &Issued) -> Result<(), Failure> {
        write_new(&self.key(name), &issued.key, SECRET)?;
        write_new(&self.cert(name), &issued.certificate, PUBLIC)
    }

    /// Replaces a certificate atomically. A reader gets the old one or the new one.
    pub(super) fn replace(&self, name: &str, certificate: &str) -> Result<(), Failure> {
        let path = self.cert(name);
        let replace = || {
            let mut file = NewFile::create(&path, PUBLIC)?;
            file.write_all(certificate.as_bytes())?;
            file.as_file().set_permissions(std::fs::Permissions::from_mode(PUBLIC))?;
            file.commit()
        };
        replace().map_err(|error| failed(format!("{}: {error}", path.display())))
    }
}

pub(super) fn read(file: &Path) -> Result<String, Failure> {
    text_file::read_to_string(file).map_err(|error| unreadable(file, &error))
}

pub(super) fn unreadable(file: &Path, error: &std::io::Error) -> Failure {
    let exit = if error.kind() == ErrorKind::NotFound { Exit::NotFound } else { Exit::Error };
    Failure::new(exit, "Cannot read a file", format!("{}: {error}", file.display()))
}

fn write_new(file: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let write = || {
        // Claim the name first, so that an existing key is never replaced.
        File::create_new(file)?;
        durable::write(file, text.as_bytes(), mode)
    };
    write().map_err(|error| failed(format!("{}: {error}", file.display())))
}
