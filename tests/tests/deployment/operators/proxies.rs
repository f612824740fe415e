//! What a node allows a listed proxy. `tests/proxies.sh` runs real ones.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, node, topology};
use quorate_deployment::config::{Config, ProxyRange};

/// The exit code of curl for a failed handshake.
const TLS_REFUSED: Option<i32> = Some(35);

#[test]
#[ignore = "slow"]
fn a_listed_proxy_may_use_old_protocols_but_not_on_the_operator_plane() {
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    let home = node(HOME, 1);
    let place = world.d.node(&home);
    let mut config = Config::load(&place.config).unwrap();
    config.limits.proxies = vec![ProxyRange::try_from("127.0.0.0/30".to_owned()).unwrap()];
    std::fs::write(&place.config, config.to_toml()).unwrap();
    let client = format!("https://{}/v1/status", place.client.unwrap());
    let operator = format!("https://{}/v1/status", place.operator);
    world.d.start_all().unwrap();
    world.wait_ready();

    let shell = Shell::of(&world);
    let curl = |from: &str, url: &str| {
        let options = format!("-si --cacert {HOME}/ca.crt --tls-max 1.2 --http1.0 --no-alpn");
        shell.execute(&format!("curl {options} --interface {from} {url}"))
    };
    let ran = curl("127.0.0.2", &client);
    assert!(ran.out.starts_with("HTTP/1.0 200"), "{ran:?}");
    assert!(ran.out.contains("x-accel-buffering: no"), "{ran:?}");
    assert_eq!(curl("127.0.0.4", &client).code, TLS_REFUSED);
    assert_eq!(curl("127.0.0.2", &operator).code, TLS_REFUSED);
}
