//! The change feed as a [`Stream`].

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};

use crate::{ChangeEvent, Client, ClientError, WatchOptions};

/// A stream of changes, which resumes at another node without a gap. It ends only after an error, such as a
/// revoked token. Dropping it closes the watch. It never yields [`ChangeEvent::Progress`]. See
/// [`Client::watch`].
pub struct Watch {
    /// The events, each with the cursor that follows it.
    events: BoxStream<'static, (Result<ChangeEvent, ClientError>, Option<String>)>,
    cursor: Option<String>,
}

impl Watch {
    /// Returns the position after the latest event, for [`WatchOptions::after`]. A new watch has none before
    /// its first event.
    pub fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }
}

impl Stream for Watch {
    type Item = Result<ChangeEvent, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some((event, cursor)) = ready!(self.events.poll_next_unpin(context)) {
            // A progress event reports no change, but its cursor keeps an idle watch resumable.
            self.cursor = cursor;
            if !matches!(event, Ok(ChangeEvent::Progress)) {
                return Poll::Ready(Some(event));
            }
        }
        Poll::Ready(None)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Watch").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

impl Client {
    /// Watches keys. The stream delivers every change that is made after this returns. If the cluster no
    /// longer has the changes that the stream must resume from, it delivers a [`ChangeEvent::Reset`]
    /// instead.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use futures_util::TryStreamExt;
    /// use quorate_client::{ChangeEvent, WatchOptions};
    ///
    /// let mut watch = client.watch(WatchOptions::with_prefix("user:")).await?;
    /// while let Some(event) = watch.try_next().await? {
    ///     if let ChangeEvent::Put { key, version, .. } = event {
    ///         println!("{key:?} has version {version}");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub async fn watch(&self, options: WatchOptions) -> Result<Watch, ClientError> {
        let cursor = options.after.clone();
        let mut changes = self.changes(options);
        changes.ensure_connected().await?;

        let events = stream::unfold(Some(changes), |changes| async {
            let mut changes = changes?;
            let event = changes.next().await;
            let cursor = changes.cursor().map(str::to_owned);
            let rest = event.is_ok().then_some(changes);
            Some(((event, cursor), rest))
        });
        Ok(Watch { events: events.fuse().boxed(), cursor })
    }
}
