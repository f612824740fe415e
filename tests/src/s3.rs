//! A real S3 server for tests: SeaweedFS, with TLS and signature checks.

use crate::deployment::{Process, READY_WAIT, tail};
use quorate_bucket::{Access, Bucket};
use std::io::Write;
use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::{NamedTempFile, TempDir};

/// Where `.ci/common.sh` installs the server, unless it is in `PATH`.
const INSTALLED: &str = "/opt/seaweedfs/bin/weed";
const BUCKET: &str = "quorate";
const KEY_ID: &str = "quorate-tests";
pub const SECRET: &str = "secret-of-the-test-bucket";
/// Each has an HTTP and a gRPC port.
const SERVICES: [&str; 4] = ["s3", "master", "volume", "filer"];

/// A server with one bucket, whose prefixes are empty. Dropping it kills the server.
pub struct S3Server {
    process: Process,
    dir: TempDir,
    port: u16,
    /// Reserves the nine ports above its own.
    _slot: TcpListener,
}

impl S3Server {
    /// Starts a server, or reports the test as skipped if none is installed.
    pub fn start() -> Option<Self> {
        let runs = |program: &&str| Command::new(program).arg("version").output().is_ok();
        let Some(program) = ["weed", INSTALLED].into_iter().find(runs) else {
            crate::shared::skip("a test with S3", "SeaweedFS is not installed; see .ci/common.sh");
            return None;
        };
        let ports = std::iter::repeat_with(|| 7_600 + 10 * rand::random_range(0..40u16));
        let slot = ports.take(1_000).find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
        let (slot, dir) = (slot.expect("a free port"), tempfile::tempdir().unwrap());
        let port = slot.local_addr().unwrap().port() + 1;
        let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(dir.path().join("s3.crt"), tls.cert.pem()).unwrap();
        std::fs::write(dir.path().join("s3.key"), tls.signing_key.serialize_pem()).unwrap();

        let arguments = "-logtostderr server -dir=. -ip=127.0.0.1 -master.peers=none \
            -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=100 \
            -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock \
            -s3.port.iceberg=0 -s3.cert.file=s3.crt -s3.key.file=s3.key";
        let mut command = Command::new(program);
        command.current_dir(&dir).args(arguments.split_whitespace()).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap());
        command.env("AWS_ACCESS_KEY_ID", KEY_ID).env("AWS_SECRET_ACCESS_KEY", SECRET);
        for (service, port) in SERVICES.into_iter().zip(port..) {
            command.arg(format!("-{service}.port={port}"));
            command.arg(format!("-{service}.port.grpc={}", port + 4));
        }
        let process = Process::spawn(&mut command, dir.path().join("log")).unwrap();
        let server = Self { process, dir, port, _slot: slot };
        // SeaweedFS accepts one write, and then none until it has run for 15 seconds.
        let until = Instant::now() + READY_WAIT;
        while !["/ready-1", "/ready-2"].iter().all(|path| server.put(path)) {
            assert!(Instant::now() < until, "no S3 server:\n{}", tail(&server.process.log));
            server.put("");
            std::thread::sleep(Duration::from_millis(300));
        }
        Some(server)
    }

    fn put(&self, path: &str) -> bool {
        let options = "-sfk -m 3 --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 \
            -H x-amz-content-sha256:UNSIGNED-PAYLOAD -H content-type:text/plain";
        let mut curl = Command::new("curl");
        curl.args(options.split_whitespace()).args(["-X", "PUT", "-d", path]);
        curl.args(["-u", &format!("{KEY_ID}:{SECRET}")]);
        curl.arg(format!("https://127.0.0.1:{}/{BUCKET}{path}", self.port));
        curl.output().expect("curl is installed").status.success()
    }

    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// Returns the environment variables for a client.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", format!("https://127.0.0.1:{}", self.port)),
            ("AWS_REGION", "us-east-1".into()),
            ("AWS_ACCESS_KEY_ID", KEY_ID.into()),
            ("AWS_SECRET_ACCESS_KEY", SECRET.into()),
            ("AWS_SESSION_TOKEN", String::new()),
            ("AWS_CA_BUNDLE", self.dir.path().join("s3.crt").display().to_string()),
        ]
    }

    pub fn bucket(&self, prefix: &str) -> Bucket {
        let mut file = NamedTempFile::new().unwrap();
        for (name, value) in self.env() {
            writeln!(file, "{name}={value}").unwrap();
        }
        Bucket::open(&self.url(prefix), &Access::from_file(&file).unwrap()).unwrap()
    }

    /// Leaves all requests unanswered until [`S3Server::resume`].
    pub fn pause(&self) {
        self.process.signal("STOP").unwrap();
    }

    pub fn resume(&self) {
        self.process.signal("CONT").unwrap();
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // SeaweedFS has no option for the place of these sockets.
        for (service, port) in SERVICES.into_iter().zip(self.port + 4..) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock"));
        }
    }
}
