//! Lists past runs, in the terminal and in the browser.

use super::print;
use crate::analyze::{PLOTS, Summary, escape};
use crate::store::{RESULTS, SPEC, read_json};
use crate::verdict::Verdict;
use anyhow::Context;
use axum::extract::{Path as UrlPath, State};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The files of a run that are served besides its plots. Others, such as keys, are not.
const FILES: [(&str, &str); 4] = [
    ("timeline.html", "text/html; charset=utf-8"),
    (RESULTS, "application/json"),
    (SPEC, "application/json"),
    ("history.jsonl", "text/plain; charset=utf-8"),
];
const PAGE: &str = "<!doctype html><html lang=en><meta charset=utf-8><title>Chaos runs</title>\
    <style>body{font:15px sans-serif;margin:2em auto;max-width:76em}img{width:100%}\
    details{border-top:1px solid #ccc;padding:.6em}summary{cursor:pointer}\
    b{display:inline-block;width:6em}.true{color:#17703a}.false{color:#c43d3d}\
    small{display:block;margin:.3em 0 0 8.8em;color:#555}</style><h1>Chaos runs</h1>";

#[derive(Serialize)]
struct PastRun {
    /// `TEST/TIME`, relative to the store.
    dir: String,
    /// `None` while it runs, or if the harness failed.
    verdict: Option<Verdict>,
    seed: Value,
    build: String,
    command: String,
    evidence: String,
    summary: Option<Summary>,
}

impl PastRun {
    fn load(store: &Path, dir: String) -> Option<Self> {
        let spec: Value = read_json(&store.join(&dir).join(SPEC)).ok()?;
        let results: Value = read_json(&store.join(&dir).join(RESULTS)).unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Some(Self {
            dir,
            verdict: Verdict::deserialize(&results["valid?"]).ok(),
            seed: spec["seed"].clone(),
            build: text(&spec["build"]),
            command: text(&spec["command"]),
            evidence: text(&results["shortest"]["what"]),
            summary: Summary::deserialize(&results["summary"]).ok(),
        })
    }

    fn verdict(&self) -> String {
        self.verdict.map_or("unfinished".into(), |v| v.to_string())
    }

    fn title(&self) -> String {
        format!("{}  seed {}  build {}", self.dir, self.seed, self.build)
    }

    fn html(&self, open: bool) -> String {
        let summary = self.summary.as_ref().map(ToString::to_string).unwrap_or_default();
        let [dir, title, evidence, command] =
            [&self.dir, &self.title(), &self.evidence, &self.command].map(|text| escape(text));
        let links = FILES.map(|(file, _)| format!("<a href=\"{dir}/{file}\">{file}</a>"));
        let plots = PLOTS.map(|(f, _)| format!("<img loading=lazy alt={f} src=\"{dir}/{f}\">"));
        let results = self.verdict.map(|_| links.join(" · ") + &plots.concat()).unwrap_or_default();
        let (verdict, open) = (self.verdict(), if open { " open" } else { "" });
        format!(
            "<details{open}><summary><b class={verdict}>{verdict}</b> {title}<small>{summary}</small>\
            </summary><p>{evidence}<p><code>{command}</code><p>{results}</details>\n"
        )
    }
}

/// Returns `TEST/TIME` of every run, newest first. Links such as `latest` are skipped.
fn directories(store: &Path) -> Vec<String> {
    let below = |dir: PathBuf| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let dirs = entries.filter(|e| e.file_type().is_ok_and(|t| t.is_dir()));
        dirs.filter_map(|e| e.file_name().into_string().ok())
    };
    let of_test = |test: String| below(store.join(&test)).map(move |time| (time, test.clone()));
    let mut all: Vec<_> = below(store.to_owned()).flat_map(of_test).collect();
    all.sort();
    all.iter().rev().map(|(time, test)| format!("{test}/{time}")).collect()
}

fn load(store: &Path) -> anyhow::Result<Vec<PastRun>> {
    let advice = "start one with `quorate-jepsen run`, or name another directory with --store";
    anyhow::ensure!(store.is_dir(), "there are no runs in {}; {advice}", store.display());
    Ok(directories(store).into_iter().filter_map(|dir| PastRun::load(store, dir)).collect())
}

pub(super) fn list(store: &Path, json: bool) -> anyhow::Result<()> {
    for run in load(store)?.iter().rev() {
        if json {
            print(&serde_json::to_string(run)?);
            continue;
        }
        print(&format!("{:<10}  {}", run.verdict(), run.title()));
        if let Some(summary) = &run.summary {
            print(&format!("{:<10}  {}  {summary}", "", summary.sparkline()));
        }
    }
    Ok(())
}

pub(super) async fn serve(store: PathBuf, listen: SocketAddr) -> anyhow::Result<()> {
    load(&store)?;
    let listener = tokio::net::TcpListener::bind(listen).await;
    let listener = listener.with_context(|| format!("listen on {listen}; try another --listen"))?;
    print(&format!("Open http://{}/ in a browser. Stop with Ctrl-C.", listener.local_addr()?));
    let routes = axum::Router::new().route("/", get(index)).route("/{*path}", get(file));
    Ok(axum::serve(listener, routes.with_state(store)).await?)
}

async fn index(State(store): State<PathBuf>) -> Html<String> {
    let runs = load(&store).unwrap_or_default();
    Html(
        runs.iter()
            .enumerate()
            .fold(PAGE.into(), |page: String, (n, run)| page + &run.html(n == 0)),
    )
}

async fn file(State(store): State<PathBuf>, UrlPath(path): UrlPath<String>) -> impl IntoResponse {
    let found = path.rsplit_once('/').and_then(|(dir, name)| {
        let mut served = PLOTS.map(|(file, _)| (file, "image/svg+xml")).into_iter().chain(FILES);
        let (name, kind) = served.find(|(file, _)| *file == name)?;
        let dir = directories(&store).into_iter().find(|known| known == dir)?;
        Some(([(header::CONTENT_TYPE, kind)], std::fs::read(store.join(dir).join(name)).ok()?))
    });
    found.ok_or((StatusCode::NOT_FOUND, "No run has this file."))
}
