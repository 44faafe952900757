//! Reports what a mirror to a cluster or to Kafka does not copy: other namespaces, and function libraries.
//!
//! Without `--namespace`, the user may expect a copy of the whole cluster. Such a mirror does not start
//! while another namespace has keys. It warns about later omissions, and fails with them when it is stopped.

use std::collections::BTreeSet;

use bytes::Bytes;
use hyper::Method;
use quorate_api::types::NamespaceView;
use quorate_backup_import::target_reader::ImportTarget;
use quorate_cli_io::api_client::read_failed;
use quorate_cli_io::error::{Exit, Failure, NAMESPACE_DEFAULT};
use quorate_cli_io::output::warn;
use quorate_cli_io::signals::Signals;
use quorate_client::{ApiRequest, Client, ClientError, ProblemType};
use quorate_mirror::MirroredNamespace;
use quorate_primitives::key::DEFAULT_NAMESPACE;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::MirrorArgs;
use crate::limits::{MIRROR_LAST_SURVEY_TIMEOUT, MIRROR_OMISSIONS_INTERVAL};
use crate::redis_databases::is_internal;

/// What the source has and the destination lacks, as of the last survey.
pub(super) struct Omissions {
    source: Client,
    /// The namespaces whose libraries are compared: the source's and the destination's.
    compared: Option<[MirroredNamespace; 2]>,
    /// Whether the user has named no namespace.
    is_whole_cluster: bool,
    namespaces: BTreeSet<String>,
    libraries: BTreeSet<String>,
}

#[derive(Deserialize)]
struct NamespaceList {
    namespaces: Vec<NamespaceView>,
}

impl Omissions {
    /// Fails if the mirror would leave out a namespace without having been told to.
    pub(super) async fn at_start(source: &Client, args: &MirrorArgs) -> Result<Self, Failure> {
        let is_whole_cluster = args.ns.is_none();
        let others = if is_whole_cluster { other_namespaces(source).await } else { Ok(BTreeSet::new()) };
        match others {
            Ok(others) if others.is_empty() => {}
            Ok(others) => {
                let detail =
                    format!("a mirror copies one namespace, and these have keys too: {}", list(&others));
                return Err(Failure::new(Exit::Conflict, "The source has several namespaces", detail).hint(format!(
                    "run one mirror for each namespace that you need, with -n {NAMESPACE_DEFAULT} or -n NAME"
                )));
            }
            Err(error) if error.problem_type() == Some(ProblemType::Forbidden) => warn(&format!(
                "Only the namespace {NAMESPACE_DEFAULT} is copied, and without the right `admin`, the mirror \
                 cannot check for others. Confirm that with -n {NAMESPACE_DEFAULT}."
            )),
            Err(error) => return Err(read_failed(error)),
        }

        let (namespaces, libraries) = Default::default();
        Ok(Self { source: source.clone(), compared: None, is_whole_cluster, namespaces, libraries })
    }

    /// Also reports the libraries that the destination lacks.
    pub(super) fn comparing_libraries(
        self,
        source: MirroredNamespace,
        destination: MirroredNamespace,
    ) -> Self {
        Self { source: source.client().clone(), compared: Some([source, destination]), ..self }
    }

    /// Runs `mirroring` until it fails or a signal arrives, and warns about each new omission.
    pub(super) async fn report_during(
        mut self,
        mirroring: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        let surveys = async {
            loop {
                self.survey().await;
                sleep(MIRROR_OMISSIONS_INTERVAL).await;
            }
        };
        tokio::select! {
            result = mirroring => return result,
            () = surveys => {}
            () = signals.next() => {}
        }
        if !self.is_whole_cluster {
            return Ok(());
        }

        // The source may be lost, in which case the previous survey counts.
        let _ = timeout(MIRROR_LAST_SURVEY_TIMEOUT, self.survey()).await;
        self.require_none()
    }

    /// Looks for omissions. The mirror itself reports a cluster that it cannot reach.
    async fn survey(&mut self) {
        if self.is_whole_cluster
            && let Ok(namespaces) = other_namespaces(&self.source).await
        {
            for name in namespaces.difference(&self.namespaces) {
                warn(&format!(
                    "The namespace {name} is left out, because a mirror copies one namespace. \
                     Copy it separately, with --namespace {name}."
                ));
            }
            self.namespaces = namespaces;
        }

        if let Some(libraries) = self.missing_libraries().await {
            for name in libraries.difference(&self.libraries) {
                warn(&format!(
                    "The function library {name} is left out, because a mirror between clusters copies only \
                     keys. Load it into the destination, with FUNCTION LOAD REPLACE."
                ));
            }
            self.libraries = libraries;
        }
    }

    /// Returns the names of the source's libraries that the destination lacks, or has with other code.
    async fn missing_libraries(&self) -> Option<BTreeSet<String>> {
        let [source, destination] = self.compared.as_ref()?;
        let mut missing = libraries_of(source).await?;
        if !missing.is_empty() {
            let present = libraries_of(destination).await?;
            missing.retain(|code| !present.contains(code));
        }
        Some(missing.iter().map(|code| library_name(code)).collect())
    }

    fn require_none(&self) -> Result<(), Failure> {
        let kinds = [("namespaces", &self.namespaces), ("function libraries", &self.libraries)];
        let lacking = kinds.into_iter().filter(|(_, names)| !names.is_empty());
        let lacking: Vec<String> =
            lacking.map(|(kind, names)| format!("these {kind}: {}", list(names))).collect();
        if lacking.is_empty() {
            return Ok(());
        }

        Err(Failure::new(
            Exit::Unknown,
            "The copy is incomplete",
            format!("it lacks {}", lacking.join("; and ")),
        )
        .hint("copy each namespace that you need with --namespace NAME, and each library with FUNCTION LOAD"))
    }
}

/// Returns the namespaces other than `default` that have an application's keys.
async fn other_namespaces(source: &Client) -> Result<BTreeSet<String>, ClientError> {
    let list: NamespaceList = source.call(&ApiRequest::new(Method::GET, "/v1/namespaces")).await?.parse()?;
    let is_other =
        |view: &NamespaceView| view.keys > 0 && view.db != DEFAULT_NAMESPACE && !is_internal(&view.name);
    Ok(list.namespaces.into_iter().filter(is_other).map(|view| view.name).collect())
}

async fn libraries_of(namespace: &MirroredNamespace) -> Option<Vec<Bytes>> {
    let is_default = namespace.client().namespace_name() == NAMESPACE_DEFAULT;
    let database = if is_default { DEFAULT_NAMESPACE } else { namespace.database()? };
    ImportTarget { client: namespace.client().clone() }.database_libraries(database).await.ok()
}

/// Returns the name in a library's first line, such as `#!lua name=counters`.
fn library_name(code: &[u8]) -> String {
    let code = String::from_utf8_lossy(code);
    let header = code.lines().next().unwrap_or_default();
    header.split_whitespace().find_map(|word| word.strip_prefix("name=")).unwrap_or(header).to_owned()
}

fn list(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}
