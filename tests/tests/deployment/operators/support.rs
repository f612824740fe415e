//! Support bundles hold what a maintainer needs, and no secret.
//!
//! These steps share the deployment of the console's test.

use crate::canaries::{files_below, patterns};
use crate::custody::keys::with_passphrase;
use crate::lifecycle::guide::Shell;
use crate::world::{HOME, World, node, run_node};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_client::private_file;
use quorate_protocol::api::keys::KeysView;
use serde_json::Value;
use std::os::unix::fs::MetadataExt;

// None of these looks like an id, so the replacement of ids cannot hide a leak.
const WEBHOOK_TOKEN: &str = "token-of-the-webhook";
const BUCKET_KEY_ID: &str = "AKIAPLANTEDKEYNAME";
const BUCKET_SECRET: &str = "secret/of+the/bucket";
const PASSPHRASE: &str = "the passphrase in the safe";
const TITLE: &str = "title of a private chat";
const MESSAGE: &str = "text of a private message";
const REASON: &str = "inquiry into a named person";
/// That a hold exists is confidential, even without the id of its chat.
const HOLD: &str = "is under a legal hold";
const PARTIAL: Option<i32> = Some(6);

/// Gives `ch` a webhook and the home a bucket's credentials. Neither server answers.
pub fn plant_credentials(world: &World) {
    let config = &world.d.node(&node("ch", 1)).config;
    let url = format!("https://127.0.0.1:1/{WEBHOOK_TOKEN}");
    private_file::create(&config.with_file_name("webhook.url"), url.as_bytes(), "write").unwrap();
    let webhook = "\n[webhook]\nca = 'ca.crt'\nurl_file = 'webhook.url'\n";
    std::fs::write(config, std::fs::read_to_string(config).unwrap() + webhook).unwrap();
    let credentials = format!(
        "AWS_ENDPOINT_URL=https://127.0.0.1:1\nAWS_ACCESS_KEY_ID={BUCKET_KEY_ID}\nAWS_SECRET_ACCESS_KEY={BUCKET_SECRET}\n"
    );
    let file = world.d.node(&node(HOME, 1)).config.with_file_name("bucket.env");
    private_file::create(&file, credentials.as_bytes(), "write").unwrap();
}

/// Uses further secrets in the running deployment, and returns all of them.
fn plant_secrets(world: &World) -> Vec<Vec<u8>> {
    let chat = world.chat(TITLE);
    world.send(&chat, &[MESSAGE.into()]);
    assert_eq!(world.texts(&chat), [MESSAGE]);
    world.quorate_ok(&["custodian", "freeze", "ch", "--chat", &chat, "--reason", REASON]);
    world.quorate_ok(&["custodian", "hold", "ch", "--chat", &chat, "--reason", REASON]);
    let replace = ["custodian", "keys", "replace-slot", "ch", "--reason", "a second slot"];
    with_passphrase(world, &replace, PASSPHRASE);
    let shown = world.quorate_ok(&["--json", "custodian", "keys", "show", "ch"]);
    let views: Vec<KeysView> = serde_json::from_str(&shown).unwrap();
    let slot = &views[0].waiting[0].public;
    let texts = [WEBHOOK_TOKEN, BUCKET_KEY_ID, BUCKET_SECRET, PASSPHRASE, TITLE, MESSAGE, REASON];
    let mut secrets = Vec::from(texts.map(Vec::from));
    secrets.push(HOLD.into());
    secrets.extend([&chat, slot].map(|digits| hex::decode(digits).unwrap()));

    let mut files = Vec::new();
    files_below(world.scratch(), &mut files);
    for path in files.iter().filter(|path| path.extension().is_some_and(|e| e == "key")) {
        let text = std::fs::read_to_string(path).unwrap();
        // A key is a line of PEM, or a word of hex digits.
        let words = text.split(|c: char| c.is_whitespace() || "\":".contains(c));
        let decode = |word: &str| hex::decode(word).ok().or_else(|| STANDARD.decode(word).ok());
        let keys = Vec::from_iter(words.filter(|word| word.len() >= 64).filter_map(decode));
        assert!(!keys.is_empty(), "found no key in {path:?}");
        secrets.extend(keys);
    }
    assert!(secrets.len() > 40, "found only {} secrets", secrets.len());
    secrets
}

/// Returns the secrets that `text` contains in any encoding.
fn leaks(text: &str, secrets: &[Vec<u8>]) -> Vec<String> {
    let found = |secret: &Vec<u8>| {
        let mut forms = patterns(secret).into_iter().flat_map(String::from_utf8);
        forms.find(|form| text.contains(form))
    };
    secrets.iter().filter_map(found).collect()
}

/// Takes shells of people with the role `view`. Leaves `ch` stopped, with a broken configuration.
pub fn bundles_hold_no_secret(world: &mut World, at_home: &Shell, at_ch: &Shell) {
    let secrets = plant_secrets(world);
    let file = world.scratch().join("support.json");
    let check = |expected: &[&str]| {
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(leaks(&text, &secrets), [""; 0]);
        expected.iter().for_each(|part| assert!(text.contains(part), "no {part} in {text}"));
        serde_json::from_str::<Value>(&text).unwrap()
    };
    at_home.run("monitor#collect-from-all-nodes");
    check(&["backup_age_ms", "Keys of is", "\"voters\""]);
    at_ch.run("monitor#collect-from-all-nodes");
    check(&["cannot notify the officers of order [id-", "\"scope\": \"[id-", "budgets"]);

    let (machine, ch) = (Shell::new(world.scratch()), node("ch", 1));
    for name in [node(HOME, 1), ch.clone()] {
        machine.set("NODE_DIR", world.d.node(&name).config.parent().unwrap().display());
        machine.set("LOG_FILE", world.d.log_of(&name).display());
        machine.run("monitor#collect-on-one-nodes-machine");
        check(&["quorate_disk_free_bytes", "heartbeat_ms", "node.key: mode 100600", "started"]);
    }

    // The control: the same search finds the secrets in a careless collection.
    let careless = |script: &str| leaks(&at_ch.execute(script).out, &secrets);
    assert_eq!(careless("cat d/ch/node-1/webhook.url"), [WEBHOOK_TOKEN]);
    assert_eq!(careless("cat d/ae/node-1/bucket.env"), [BUCKET_KEY_ID, BUCKET_SECRET]);
    let in_status = careless("quorate --json custodian status ch");
    assert!(
        [REASON, HOLD].iter().all(|text| in_status.contains(&text.to_string())),
        "{in_status:?}"
    );
    for key in ["root", "node", "log", "issuer"] {
        assert!(!careless(&format!("cat d/ch/node-1/{key}.key")).is_empty(), "{key}");
    }

    // A node that refuses its configuration quotes the bad line in its log.
    world.d.kill(&ch);
    let config = &world.d.node(&ch).config;
    let broken = std::fs::read_to_string(config).unwrap() + &format!("word = '{PASSPHRASE}'\n");
    std::fs::write(config, broken).unwrap();
    let log = run_node(config).err;
    assert_eq!(leaks(&log, &secrets), [PASSPHRASE]);
    std::fs::write(world.d.log_of(&ch), log).unwrap();
    machine.set("QUORATE_DEPLOYMENT", world.dir().display());
    assert_eq!(machine.try_run("monitor#collect-on-one-nodes-machine").code, PARTIAL);
    let bundle = check(&["parse error at line", "keys.vault", "backup_age_ms"]);
    let missing = Vec::from_iter(bundle["missing"].as_object().unwrap().keys().cloned());
    assert_eq!(
        missing,
        [format!("ch/{}/status", world.d.node(&ch).operator), "node/config".into()]
    );
}
