//! Spreads work over threads, and keeps its results in order.

use std::ops::ControlFlow;
use std::sync::mpsc::sync_channel;

/// Calls `take` with the result of `work` for each item in turn, until it breaks.
///
/// Each thread works at most two items ahead, so the memory does not grow with their number.
pub(crate) fn map_in_order<T, R: Send>(
    items: impl Iterator<Item = T> + Clone + Send,
    threads: usize,
    work: impl Fn(T) -> R + Sync,
    mut take: impl FnMut(R) -> ControlFlow<()>,
) {
    let threads = items.clone().take(threads).count();
    if threads <= 1 {
        let _ = items.map(work).try_for_each(take);
        return;
    }
    std::thread::scope(|scope| {
        let start = |first| {
            let (results, receiver) = sync_channel(1);
            let (mut own, work) = (items.clone().skip(first).step_by(threads), &work);
            scope.spawn(move || own.try_for_each(|item| results.send(work(item)).ok()));
            receiver
        };
        let receivers = Vec::from_iter((0..threads).map(start));
        let mut results = receivers.iter().cycle().map_while(|receiver| receiver.recv().ok());
        let _ = results.try_for_each(&mut take);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_come_in_order_until_the_caller_stops() {
        for (threads, count, stop) in [(1, 9, 99), (3, 0, 99), (3, 2, 99), (3, 50, 99), (4, 50, 7)]
        {
            let mut seen = Vec::new();
            let take = |n| {
                seen.push(n);
                if n == stop { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            map_in_order(0..count, threads, |n| n, take);
            assert_eq!(seen, Vec::from_iter(0..count.min(stop + 1)));
        }
    }
}
