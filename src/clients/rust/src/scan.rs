//! Scans: the entries of a namespace as a stream, which reads one page at a time.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use hyper::Method;
use serde::Deserialize;

use crate::entry::ReceivedEntry;
use crate::{ApiRequest, Client, ClientError, FetchedEntry, encode};

/// A stream of keys with their entries. See [`Client::scan`].
pub struct Scan(BoxStream<'static, Result<(Bytes, FetchedEntry), ClientError>>);

impl Stream for Scan {
    type Item = Result<(Bytes, FetchedEntry), ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl fmt::Debug for Scan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Scan")
    }
}

#[derive(Deserialize)]
struct Page {
    entries: Vec<ReceivedEntry>,
    cursor: Option<String>,
}

impl Client {
    /// Returns the entries whose keys have this prefix, in no particular order. A key that exists throughout
    /// the scan appears exactly once, but the entries do not form a snapshot. The stream ends with an error
    /// if a page cannot be read.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use futures_util::TryStreamExt;
    ///
    /// let mut users = client.scan("user:");
    /// while let Some((key, entry)) = users.try_next().await? {
    ///     println!("{key:?} has version {}", entry.version);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, prefix: &str) -> Scan {
        self.scan_pages(self.scan_path(prefix))
    }

    /// Like [`Self::scan`], with at most `page_size` entries in each response.
    pub fn scan_with_page_size(&self, prefix: &str, page_size: usize) -> Scan {
        self.scan_pages(format!("{}&limit={page_size}", self.scan_path(prefix)))
    }

    fn scan_path(&self, prefix: &str) -> String {
        format!("/v1/kv/{}?prefix={}", encode(self.namespace.as_bytes()), encode(prefix.as_bytes()))
    }

    fn scan_pages(&self, first_path: String) -> Scan {
        let client = self.clone();
        let pages = stream::unfold(Some(first_path.clone()), move |path| {
            let (client, first_path) = (client.clone(), first_path.clone());
            async move {
                let request = ApiRequest::new(Method::GET, path?).hedged();
                let Page { entries, cursor } = match client.call_json(&request).await {
                    Ok(page) => page,
                    Err(error) => return Some((vec![Err(error)], None)),
                };

                let next_path =
                    cursor.map(|cursor| format!("{first_path}&cursor={}", encode(cursor.as_bytes())));
                Some((entries.into_iter().map(ReceivedEntry::key_and_entry).collect(), next_path))
            }
        });
        Scan(pages.flat_map(stream::iter).fuse().boxed())
    }
}
