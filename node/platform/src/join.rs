//! Waits for a few futures at once, such as one for each node, custodian or shard.

use futures::future::{MaybeDone, maybe_done};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Runs `futures` concurrently, and returns their outputs in the same order.
///
/// Each wake-up polls all unfinished futures, so use `futures::future::join_all` for hundreds.
/// That function does the same for up to 30, but also compiles a scheduler for each type of future.
pub fn join_few<I>(futures: I) -> JoinFew<I::Item>
where
    I: IntoIterator,
    I::Item: Future,
{
    let mut all = Vec::new();
    for future in futures {
        all.push(Box::pin(maybe_done(future)));
    }
    JoinFew(all)
}

/// The future that [`join_few`] returns.
#[must_use = "futures do nothing unless they are awaited"]
pub struct JoinFew<F: Future>(Vec<Pin<Box<MaybeDone<F>>>>);

impl<F: Future> Future for JoinFew<F> {
    type Output = Vec<F::Output>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let all = self.get_mut().0.as_mut_slice();
        let mut is_done = true;
        for future in all.iter_mut() {
            is_done &= future.as_mut().poll(cx).is_ready();
        }
        if !is_done {
            return Poll::Pending;
        }
        let mut outputs = Vec::with_capacity(all.len());
        for future in all {
            outputs.push(future.as_mut().take_output().expect("polled after its end"));
        }
        Poll::Ready(outputs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::channel::oneshot;
    use std::future::Ready;

    #[test]
    fn a_waiting_future_does_not_delay_later_ones_and_outputs_keep_their_order() {
        let (send, receive) = oneshot::channel::<u8>();
        let first = async move { receive.await.unwrap() };
        let second = async move { send.send(1).map_or(0, |()| 2) };
        let mut both = join_few([first.boxed(), second.boxed()]);
        assert_eq!((&mut both).now_or_never(), None);
        assert_eq!(both.now_or_never(), Some(vec![1, 2]));
    }

    #[test]
    fn no_futures_are_done_at_once() {
        assert_eq!(join_few(Vec::<Ready<u8>>::new()).now_or_never(), Some(Vec::new()));
    }
}
