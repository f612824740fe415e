//! Waits in the background for a custodian's reply that its caller no longer waits for.
//!
//! A slow custodian logs a release even so. Without its receipt, an audit reports the release.

use futures::future::BoxFuture;
use quorate_net::peer::CallError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long a reply is awaited in all. Audits give the journal a minute for a receipt.
pub(super) const LATE_REPLY_WAIT: Duration = Duration::from_secs(40);
/// Late replies that are awaited from one custodian. Each takes one of its link's 1,024 places.
const LATE_REPLIES_MAX: usize = 128;

/// Gets the bytes of a reply that came too late for its caller.
pub type OnLateReply = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// Limits the late replies that are awaited from one custodian.
#[derive(Clone)]
pub(super) struct LatePlaces(Arc<Semaphore>);

impl Default for LatePlaces {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LATE_REPLIES_MAX)))
    }
}

/// A call that goes on in the background if it is dropped before its reply.
pub(super) struct LastingCall {
    pub call: Option<BoxFuture<'static, Result<Vec<u8>, CallError>>>,
    pub on_late: OnLateReply,
    pub places: LatePlaces,
}

impl LastingCall {
    pub async fn wait(mut self, wait: Duration) -> Result<Vec<u8>, CallError> {
        if let Some(call) = &mut self.call
            && let Ok(answer) = tokio::time::timeout(wait, call).await
        {
            self.call = None;
            return answer;
        }
        Err(CallError::Unknown(format!("no answer within {} ms", wait.as_millis())))
    }
}

impl Drop for LastingCall {
    fn drop(&mut self) {
        if let Some(call) = self.call.take()
            && let Ok(place) = self.places.0.clone().try_acquire_owned()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let on_late = self.on_late.clone();
            runtime.spawn(async move {
                if let Ok(bytes) = call.await {
                    let _ = quorate_platform::panics::catch(|| on_late(&bytes));
                }
                drop(place);
            });
        }
    }
}
