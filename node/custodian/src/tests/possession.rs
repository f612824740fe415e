//! A node finds missing and damaged shares on its own disk.

use super::*;

fn row(n: u8) -> Vec<u8> {
    quorate_custody::tables::SHARE.key(key(n))
}

#[tokio::test]
async fn a_share_that_rots_or_goes_on_a_nodes_disk_is_in_its_status() {
    let b = Bench::new(1).await;
    let c = b.node(1);
    let home = Home::meet(&c).await;
    stored(&c, home.store(&[1, 2, 3], None)).await;
    let said = |c: &Custodian| {
        let warnings = c.status().unwrap().warnings;
        warnings.into_iter().find(|w| w.contains("gone or do not open"))
    };
    // Two full scans report nothing.
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(said(&c), None);
    {
        let rows = &mut b.shared.state.lock().unwrap().0.0;
        rows.remove(&row(2));
        let damaged = rows.get_mut(&row(3)).unwrap();
        // In the middle of the wrapped bytes: the row is read as before.
        let at = damaged.len() - 70;
        damaged[at] ^= 1;
    }
    b.until(|| {
        said(&c).is_some_and(|w| w.starts_with("2 shares") && w.contains(&key(2).to_string()))
    })
    .await;
    // Properly shredded shares are not reported as missing.
    let keys = [2, 3].map(|n| KeyRef { chat: chat(), key_id: key(n) });
    decide(&c, shred(&keys)).await.unwrap();
    b.until(|| said(&c).is_none()).await;
}
