//! Directories and misbehaving servers. Deployment tests use a real S3 server.

use super::*;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;

fn access(text: &str, mode: u32) -> Result<Access, BucketError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n{text}")).unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
    Access::from_file(&file)
}

/// Returns a bucket whose server always gives this reply.
fn answering(status: u16, length: usize, body: &'static str) -> Bucket {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("AWS_ENDPOINT_URL=http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            let _ = BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}");
        }
    });
    Bucket::open("s3://bucket/prefix", &access(&endpoint, 0o600).unwrap()).unwrap()
}

#[tokio::test]
async fn a_directory_stores_lists_and_deletes_only_its_own_files() {
    let dir = tempfile::tempdir().unwrap();
    let bucket =
        Bucket::open(&format!("{}/new", dir.path().display()), &Access::default()).unwrap();
    assert_eq!(bucket.list("").count().await, 0);
    for name in ["a/b/c", "ab"] {
        bucket.put(name, "four".into()).await.unwrap();
    }
    let names: Vec<_> = bucket.list("a").map(|entry| entry.unwrap().name).collect().await;
    assert_eq!(names, ["a/b/c"]);
    assert_eq!(bucket.get("ab", 4).await.unwrap().unwrap(), "four");
    assert!(matches!(bucket.get("ab", 3).await, Err(BucketError::TooLarge { .. })));
    for size in [Some(4), None] {
        assert_eq!(bucket.size("ab").await.unwrap(), size);
        bucket.delete("ab").await.unwrap();
    }
    for name in ["../new/a/b/c", "/etc/passwd", ""] {
        assert!(bucket.size(name).await.is_err(), "{name}");
    }
    if cfg!(target_os = "linux") {
        // Reading the start of this file fails as a bad sector does.
        std::os::unix::fs::symlink("/proc/self/mem", dir.path().join("new/bad")).unwrap();
        assert!(matches!(bucket.get("bad", 4).await, Err(BucketError::Damaged { .. })));
    }
}

#[tokio::test]
async fn only_a_missing_key_counts_as_absent_and_errors_do_not_quote_the_server() {
    let get =
        async |status, body: &'static str| answering(status, body.len(), body).get("a", 9).await;
    assert_eq!(get(404, "<Code>NoSuchKey</Code>").await.unwrap(), None);
    for (status, body, expected) in [
        (404, "<Code>NoSuchBucket</Code>", "NoSuchBucket; create the bucket"),
        (404, "", "AWS_ENDPOINT_URL"),
        (400, "<Code>ExpiredToken</Code><Token>hunter2</Token>", "ExpiredToken; renew"),
        (403, "<Code>RequestTimeTooSkewed</Code>", "clock"),
        (503, "<Code>SlowDown</Code>", "limits the rate"),
        (307, "hunter2", "AWS_REGION"),
    ] {
        let error = get(status, body).await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    assert_eq!(answering(404, 0, "").size("a").await.unwrap(), None);
    assert!(matches!(get(507, "").await, Err(BucketError::Full { .. })));
    let huge = answering(200, 1 << 60, "").list("").try_next().await;
    assert!(huge.unwrap_err().to_string().contains("more than"));
}

#[test]
fn wrong_settings_are_refused_without_showing_secrets() {
    for (url, text, mode, expected) in [
        ("s3://b", "", 0o644, "chmod 600"),
        ("s3://b", "hunter2=", 0o600, "line 3"),
        ("s3://b", "AWS_SESSION_TOKEN=hunter2\u{1}", 0o600, "ASCII"),
        ("s3://b", "AWS_ENDPOINT_URL=https://a:hunter2@host", 0o600, "HOST:PORT"),
        ("s3://b", "AWS_ENDPOINT_URL=https://host:99999", 0o600, "HOST:PORT"),
        ("s3://a:hunter2@b", "", 0o600, "invalid URL"),
        ("gs://b", "", 0o600, "invalid URL"),
        ("s3//b", "", 0o600, "invalid URL"),
        ("S3/b", "", 0o600, "invalid URL"),
        ("https//b", "", 0o600, "invalid URL"),
        ("host:/b", "", 0o600, "invalid URL"),
        ("s3://b", "AWS_S3_ADDRESSING_STYLE=hunter2", 0o600, "path or virtual"),
    ] {
        let opened = access(text, mode).and_then(|access| Bucket::open(url, &access));
        let error = opened.err().unwrap().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
