use super::*;
use futures::FutureExt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const LONG: Duration = Duration::from_secs(600);

/// Account 0 is an unknown caller.
fn owner(address: u8, account: u8) -> Owner {
    let principal =
        if account == 0 { Principal::Unknown } else { Principal::Verified([account; 32]) };
    Owner { origin: IpAddr::from([10, 0, 0, address]).into(), principal }
}

/// Takes a place for each owner who gets one without waiting.
fn take(
    pool: &Arc<FairPool>,
    activity: Activity,
    owners: impl IntoIterator<Item = Owner>,
) -> Vec<(Place, CancellationToken)> {
    let one = |owner| {
        let revoked = CancellationToken::new();
        Some((pool.acquire(owner, activity, revoked.clone()).now_or_never()??, revoked))
    };
    owners.into_iter().filter_map(one).collect()
}

fn revoked(held: &[(Place, CancellationToken)]) -> usize {
    held.iter().filter(|(_, token)| token.is_cancelled()).count()
}

#[test]
fn a_greedy_address_or_account_yields_an_eighth_to_each_other_owner() {
    let cases: [(&str, fn(u8) -> Owner, Owner); 5] = [
        ("anonymous", |_| owner(1, 0), owner(99, 0)),
        ("many accounts at one address", |n| owner(1, n), owner(99, 99)),
        ("one account at many addresses", |n| owner(n, 1), owner(99, 99)),
        ("another account at the same address", |_| owner(1, 1), owner(1, 99)),
        ("the same account at another address", |_| owner(1, 1), owner(99, 1)),
    ];
    for (name, greedy, honest) in cases {
        let pool = FairPool::new("test", "test", PoolLimits::without_queue(32));
        let first = take(&pool, Activity::Busy, (1..=40).map(greedy));
        assert_eq!((first.len(), revoked(&first)), (32, 0), "{name}: alone, it gets everything");
        let second = take(&pool, Activity::Busy, [honest; 10]);
        assert_eq!((second.len(), revoked(&first[..4]), revoked(&first)), (4, 4, 4), "{name}");
        assert!(take(&pool, Activity::Busy, (41..=50).map(greedy)).is_empty(), "{name}");
        drop((first, second));
        assert_eq!(take(&pool, Activity::Busy, [honest; 40]).len(), 32, "{name}: nothing leaks");
    }
}

#[test]
fn a_new_connection_does_not_end_a_busy_one_of_its_own_address() {
    let pool = FairPool::new("test", "test", PoolLimits::without_queue(8));
    let _held = take(&pool, Activity::Busy, [owner(1, 1); 8]);
    assert!(take(&pool, Activity::Silent, [owner(1, 0)]).is_empty());
}

#[tokio::test]
async fn a_released_place_goes_to_the_waiter_who_has_the_fewest() {
    let limits = PoolLimits { places: 4, grace: LONG, waiters_max: 2, wait_max: LONG };
    let pool = FairPool::new("test", "test", limits);
    let mut held = take(&pool, Activity::Busy, [owner(1, 1); 4]);
    let wait = |n| Box::pin(pool.acquire(owner(n, n), Activity::Busy, CancellationToken::new()));
    let (mut greedy, mut honest) = (wait(1), wait(2));
    assert!((&mut greedy).now_or_never().is_none() && (&mut honest).now_or_never().is_none());
    assert!(wait(3).await.is_none(), "the queue is full");
    assert_eq!(revoked(&held), 0, "young places are safe");
    held.pop();
    let place = honest.now_or_never().unwrap().unwrap();
    assert!((&mut greedy).now_or_never().is_none());
    drop(place);
    assert!(greedy.await.is_some());
}

#[tokio::test]
async fn a_silent_connection_yields_even_to_its_own_address() {
    let limits = PoolLimits { waiters_max: 1, wait_max: LONG, ..PoolLimits::without_queue(2) };
    let pool = FairPool::new("test", "test", limits);
    let busy = take(&pool, Activity::Busy, [owner(1, 0)]);
    let silent = take(&pool, Activity::Silent, [owner(1, 0)]);
    assert!(pool.acquire(owner(1, 0), Activity::Silent, CancellationToken::new()).await.is_some());
    assert_eq!((revoked(&busy), revoked(&silent)), (0, 1));
    let late = CancellationToken::new();
    silent[0].0.on_revoke(late.clone());
    assert!(late.is_cancelled());
}

#[test]
fn ipv6_counts_by_prefix_and_mapped_ipv4_by_address() {
    let origin = |text: &str| Origin::from(text.parse::<IpAddr>().unwrap());
    assert_eq!(origin("2001:db8:0:1::1"), origin("2001:db8:0:1:ffff::2"));
    assert_ne!(origin("2001:db8:0:1::1"), origin("2001:db8:0:2::1"));
    assert_eq!(origin("::ffff:10.0.0.1"), origin("10.0.0.1"));
    assert_ne!(origin("::ffff:10.0.0.1"), origin("::ffff:10.0.0.2"));
}

#[test]
fn connections_leave_half_of_the_open_files() {
    assert!(ConnectionLimits::for_open_files(256, None, None).is_err());
    for files in [512, 1_024, 4_096, u64::MAX] {
        let limits = ConnectionLimits::for_open_files(files, None, None).unwrap();
        assert!((limits.public + limits.peer + 3 * limits.management) as u64 <= files / 2);
    }
    let streams = |files| ConnectionLimits::for_open_files(files, None, None).unwrap().streams;
    assert_eq!([4_096, 8_096, 65_536].map(streams), [0, 3_000, 10_000]);
}

#[test]
fn numbers_that_are_set_must_fit_the_open_files() {
    let fit = |files| ConnectionLimits::for_open_files(files, Some(9_024), Some(100_000));
    assert_eq!(fit(113_096).map(|l| (l.public, l.streams)).unwrap(), (9_024, 100_000));
    assert!(fit(113_095).unwrap_err().to_string().contains("sync_streams_max need 113096"));
    assert!(fit(1_024).unwrap_err().to_string().contains("sync_streams_max need 113096"));
    let shrunk = ConnectionLimits::for_open_files(13_496, Some(9_024), None).unwrap();
    assert_eq!(shrunk.streams, 300);
}

#[tokio::test]
async fn an_extra_place_counts_while_it_is_kept_and_up_to_the_limit() {
    let pool = FairPool::new("test", "test", PoolLimits::without_queue(1));
    pool.allow_extra(1);
    let acquire = || pool.acquire(owner(1, 1), Activity::Busy, CancellationToken::new());
    let first = acquire().await.unwrap();
    assert!(acquire().await.is_none());
    let extra = [first.enlarge_pool(), first.enlarge_pool()];
    let second = acquire().await.unwrap();
    assert!(acquire().await.is_none());
    drop((extra, second));
    assert!(acquire().await.is_none());
}

#[test]
fn a_throttled_line_counts_the_events_since_the_last_one() {
    let (throttle, start) = (LogThrottle::default(), Instant::now());
    let lines = [0, 1, 9, 10, 11].map(|s| throttle.record(start + Duration::from_secs(s)));
    assert_eq!(lines, [Some(1), None, None, Some(3), None]);
}
