//! An S3 server in memory that counts requests and can misbehave. It checks no signatures.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The server's files, faults and counters.
#[derive(Default)]
pub struct S3State {
    /// By `BUCKET/NAME`.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The method, or `LIST`, and the file of each request.
    pub requests: Vec<(String, String)>,
    /// The next write begins an outage of this length, with this status and code.
    pub next_outage: Option<(Duration, u16, &'static str)>,
    outage: Option<(Instant, u16, &'static str)>,
    pub bytes_max: Option<usize>,
    /// The time that each write takes.
    pub write_delay: Duration,
    /// A file that is refused, as one in an archive tier is.
    pub unreadable: Option<String>,
    /// Listings omit the files with this text in their names.
    pub unlisted: Option<String>,
    /// These replace all files once `requests` has this length.
    pub later_files: Option<(usize, BTreeMap<String, Vec<u8>>)>,
}

/// Like a bucket with Object Lock, it takes no write without a checksum.
/// It knows buckets only as `BUCKET.localhost`.
pub struct FaultyS3 {
    state: Arc<Mutex<S3State>>,
    port: u16,
}

impl FaultyS3 {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { state: Arc::default(), port: listener.local_addr().unwrap().port() };
        let state = server.state.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = state.clone();
                std::thread::spawn(move || serve(&stream, &state));
            }
        });
        server
    }

    pub fn state(&self) -> MutexGuard<'_, S3State> {
        self.state.lock().unwrap()
    }

    /// Returns the environment variables for a client.
    pub fn env(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://localhost:{}", self.port)),
            ("AWS_S3_ADDRESSING_STYLE", "virtual".into()),
            ("AWS_ACCESS_KEY_ID", "any".into()),
            ("AWS_SECRET_ACCESS_KEY", "any".into()),
        ]
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<S3State>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut reader = BufReader::new(stream);
    loop {
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let (method, target) = head.first()?.rsplit_once(' ')?.0.split_once(' ')?;
        let headers = BTreeMap::from_iter(head.iter().filter_map(|line| line.split_once(": ")));
        let mut body = vec![0; headers.get("content-length").map_or(Some(0), |n| n.parse().ok())?];
        reader.read_exact(&mut body).ok()?;
        if method == "PUT" {
            let delay = state.lock().unwrap().write_delay;
            std::thread::sleep(delay);
        }
        let (status, body) = match state.lock().unwrap().answer((method, target), &headers, body) {
            Ok(body) => (200, body),
            Err((status, code)) => (status, format!("<Code>{code}</Code>").into_bytes()),
        };
        let head = format!(
            "HTTP/1.1 {status} X\r\ncontent-length: {}\r\netag: \"0\"\r\n\
             last-modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).ok()?;
        stream.write_all(if method == "HEAD" { &[] } else { &body }).ok()?;
    }
}

impl S3State {
    fn answer(
        &mut self,
        (method, target): (&str, &str),
        headers: &BTreeMap<&str, &str>,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, (u16, &'static str)> {
        let (bucket, _) =
            headers["host"].split_once('.').ok_or((403, "PathStyleDomainForbidden"))?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (method, name) =
            (if query.is_empty() { method } else { "LIST" }, format!("{bucket}{path}"));
        if let Some((_, files)) = self.later_files.take_if(|(at, _)| *at == self.requests.len()) {
            self.files = files;
        }
        self.requests.push((method.into(), name.clone()));
        if let Some((length, status, code)) = self.next_outage.take_if(|_| method == "PUT") {
            self.outage = Some((Instant::now() + length, status, code));
        }
        if let Some((_, status, code)) = self.outage.filter(|(until, ..)| Instant::now() < *until) {
            return Err((status, code));
        }
        match method {
            "PUT" if !headers.keys().any(|name| name.starts_with("x-amz-checksum-")) => {
                return Err((400, "InvalidRequest"));
            }
            "PUT" if self.bytes_max.is_some_and(|max| self.bytes() + body.len() > max) => {
                return Err((403, "QuotaExceeded"));
            }
            "GET" if self.unreadable.as_ref() == Some(&name) => {
                return Err((403, "InvalidObjectState"));
            }
            "PUT" => _ = self.files.insert(name, body),
            "DELETE" => _ = self.files.remove(&name),
            "LIST" => return Ok(self.list(bucket, query).into_bytes()),
            _ => return self.files.get(&name).cloned().ok_or((404, "NoSuchKey")),
        }
        Ok(Vec::new())
    }

    pub fn bytes(&self) -> usize {
        self.files.values().map(Vec::len).sum()
    }

    fn list(&self, bucket: &str, query: &str) -> String {
        let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix="));
        let prefix = format!("{bucket}/{}", prefix.unwrap_or_default().replace("%2F", "/"));
        let is_listed = |name: &str| self.unlisted.as_ref().is_none_or(|text| !name.contains(text));
        let files =
            self.files.iter().filter(|(name, _)| name.starts_with(&prefix) && is_listed(name));
        let items = String::from_iter(files.map(|(name, file)| {
            format!(
                "<Contents><Key>{}</Key><Size>{}</Size>\
                 <LastModified>2024-01-01T00:00:00Z</LastModified></Contents>",
                &name[bucket.len() + 1..],
                file.len()
            )
        }));
        format!("<ListBucketResult>{items}</ListBucketResult>")
    }
}
