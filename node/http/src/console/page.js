"use strict";
// Polls the operator plane and renders its JSON. Data is inserted as text, never as markup.
const EVERY_MS = 5000, ANSWER_MS_MAX = 10000;
// Longer than two rounds in which one route times out.
const FRESH_MS_MAX = 22000;
const DAY_MS = 86400000, NOTICE_MS = 14 * DAY_MS, FIRST_ROWS = 4;
const WIDE = new Set(["orders", "clusters"]);
const VERDICTS = {good: "OK", warn: "Attention", bad: "Outage", unknown: "Unknown"};
const byId = (id) => document.getElementById(id);

const el = (tag, attrs, ...inside) => {
  const out = document.createElement(tag);
  for (const [name, value] of Object.entries(attrs || {})) if (value != null) out.setAttribute(name, value);
  out.append(...inside.flat(Infinity).filter((part) => part != null));
  return out;
};
const pill = (kind, text) => el("span", {class: "pill " + kind}, text);
const count = (n) => n == null ? "–" : n.toLocaleString("en").replaceAll(",", "\u202f");
const many = (n, one, more) => count(n) + " " + (n === 1 ? one : more || one + "s");
const day = (ms) => new Date(ms).toISOString().slice(0, 16).replace("T", " ") + "Z";
const whole = (text) => el("span", {class: "whole"}, text);
const short = (id) => el("code", {title: id, class: "whole"}, id.slice(0, 12) + "…");

const span = (ms) => {
  const s = Math.max(0, Math.round(ms / 1000));
  if (s < 60) return s + " s";
  if (s < 7200) return Math.round(s / 60) + " min";
  if (s < 172800) return Math.round(s / 3600) + " h";
  return Math.round(s / 86400) + " days";
};
const ago = (ms) => {
  const past = Date.now() - ms;
  // Rounded, so that an idle page does not change every second.
  return past < 60000 ? "less than a minute ago" : span(past) + " ago";
};

const table = (caption, head, rows) => el("div", {class: "scroll", tabindex: 0, role: "region", "aria-label": caption},
  el("table", {},
    el("thead", {}, el("tr", {}, head.map((text) => el("th", {scope: "col"}, text)))),
    el("tbody", {}, rows.map((row) => el("tr", {}, row.map((cell, at) =>
      el(at ? "td" : "th", at ? {} : {scope: "row"}, cell == null ? "" : cell)))))));
const panel = (id, title, ...inside) => el("section", {id, class: WIDE.has(id) ? "wide" : null, "aria-labelledby": id + "-title"}, el("h2", {id: id + "-title"}, title), ...inside);
const facts = (pairs) => el("dl", {}, pairs.filter((p) => p).map(([name, ...value]) => [el("dt", {}, name), el("dd", {}, ...value)]));
const none = (text) => el("p", {class: "soft"}, text);
const tile = (kind, value, text) => el("li", {class: kind || null}, el("b", {}, value), text);

const payload = (statement) => {
  try { return JSON.parse(statement.payload); } catch { return {}; }
};

const list = (items) => items.length ? el("ul", {}, items.map((item) => el("li", {}, item))) : null;
const folded = (summary, inside) => el("details", {}, el("summary", {}, summary), inside);
const banner = (id, kind, text, items) => el("div", {id, class: "verdict " + kind, role: kind === "good" ? "status" : "alert"},
  el("strong", {}, VERDICTS[kind] + ": " + text), list(items));

// Returns the banners, worst first. `found` is what the page adds to the node's own status.
const verdicts = (status, found, gaps) => {
  // The deployment's status repeats some of the node's texts, with the node's name in front.
  const both = (name, first = found[name] || []) => [...first, ...(status[name] || []).filter((text) => !first.some((other) => other.endsWith(text)))];
  const outages = both("outages"), warnings = both("warnings");
  const banners = [
    outages.length && banner("outages", "bad", found.headline || "this node is not ready", outages),
    gaps.length && banner("gaps", "unknown", "a part of the status is missing", gaps),
    warnings.length && banner("warnings", "warn", many(warnings.length, "warning"), warnings),
  ].filter(Boolean);
  return banners.length ? banners : [banner("healthy", "good", "this node reports no problem" + (found.others?.length ? ` at home ${status.cluster}; not asked: ${found.others.join(", ")}` : ""), [])];
};

const certificates = (status, clusters) => {
  const ofNode = (cluster, node, expires_ms) => ({subject: `node ${node} of ${cluster}`, expires_ms, is_due: expires_ms - Date.now() < NOTICE_MS});
  const peers = clusters.flatMap((c) => c.nodes.filter((n) => c.name !== status.cluster || n.id !== status.node)
    .map((n) => ofNode(c.name, n.id, n.certificate_expires_ms)));
  const all = [ofNode(status.cluster, status.node, status.certificate_expires_ms), ...peers, ...status.credentials];
  const rows = all.sort((a, b) => b.is_due - a.is_due || a.expires_ms - b.expires_ms).map((c) => {
    const left = c.expires_ms - Date.now();
    return c.expires_ms == null ? [c.subject, "", pill("soft", "unknown")]
      : [c.subject, whole(day(c.expires_ms)), left <= 0 ? pill("bad", "expired") : pill(c.is_due ? "warn" : "good", span(left))];
  });
  const of = (rows) => table("Certificates", ["credential", "expires", "left"], rows);
  const later = rows.splice(Math.max(FIRST_ROWS, all.filter((c) => c.is_due).length));
  return panel("certificates", "Certificates", of(rows), later.length ? folded(later.length + " more", of(later)) : null);
};

const workers = (status, peers) => {
  const nodes = [{id: status.node, workers: status.workers}, ...peers.filter((n) => n.up && n.id !== status.node)];
  const all = nodes.flatMap((n) => (n.workers || []).map((w) => ({...w, node: n.id})));
  const fails = (w) => w.state === "failing", failing = all.filter(fails);
  const of = (some) => table("Workers", ["worker", "node", "state"], some.map((w) => [
    [w.name, fails(w) ? el("div", {class: "soft error"}, w.last_error) : null], String(w.node),
    fails(w) ? pill("warn", "failing for " + span(w.failing_for_ms)) : w.state]));
  return panel("workers", "Workers on node " + nodes.map((n) => n.id).join(", "),
    failing.length ? of(failing) : none("No worker is failing."), folded("All " + many(all.length, "worker"), of(all)));
};

const cluster = (view, status) => {
  const led = (node) => view.groups.filter((g) => g.leader === node).length;
  const leads = (node) => !led(node) ? "" : view.groups.length === 1 ? pill("good", "leads") : "leads " + led(node) + " of " + view.groups.length;
  const leaderless = view.groups.filter((g) => g.leader == null).length;
  const behind = status.groups.reduce((most, g) => Math.max(most, g.last - g.applied), 0);
  return panel("cluster", "Nodes of " + view.cluster,
    table("Nodes", ["node", "address", "", ""], view.members.map((m) =>
      [String(m.node), el("code", {}, m.address), m.voter ? "voter" : "learner",
        m.rolled_back ? pill("bad", "excluded") : m.version == null ? pill("bad", "does not answer") : leads(m.node)])),
    leaderless ? el("p", {class: "bad"}, many(leaderless, "group has", "groups have") + " no leader") : null,
    behind > 100 ? el("p", {class: "warn"}, "this node still has to apply " + many(behind, "entry", "entries")) : null);
};

const allOrders = async (read) => {
  const orders = [];
  for (let query = "";;) {
    const page = await read("/v1/orders" + query);
    if (!page) return null;
    orders.push(...page.orders);
    if (!page.next) return orders;
    query = "?after=" + page.next;
  }
};

const custodian = async (read, status) => {
  const [view, officers, orders] = await Promise.all([read("/v1/cluster"), read("/v1/officers"), allOrders(read)]);
  const common = [certificates(status, []), workers(status, []), view && cluster(view, status)];
  if (!status.log) return {outages: ["the custodian's state cannot be read"], panels: common};
  if (!officers || !orders) return {panels: common};
  const {log, witnesses = [], waiting: uncosigned = []} = status, audited = log.audited;
  const lag = witnesses.reduce((most, w) => Math.max(most, w.lag_s), 0);
  const names = new Map((officers.roster ? officers.roster.officers : []).map((o) => [o.id, o.name]));
  const who = (ids) => ids.map((id) => names.get(id) || id.slice(0, 8) + "…").join(", ") || "nobody yet";
  const stateOf = (o) => typeof o.status === "string" ? o.status : Object.keys(o.status)[0];
  const open = orders.filter((o) => ["open", "uncosigned", "cooling_off", "releasable", "executed"].includes(stateOf(o)));
  const waiting = open.filter((o) => stateOf(o) === "open").length + officers.proposals.length;
  const shares = status.versions ? status.versions.shares : null;
  const warnings = [
    waiting && many(waiting, "decision waits", "decisions wait") + " for the officers",
    uncosigned.length && many(uncosigned.length, "decision waits", "decisions wait") + " for cosignatures",
    status.freezes.some((f) => f.scope !== "all") && "a chat is frozen",
  ].filter(Boolean);
  return {warnings, panels: [
    el("ul", {id: "tiles", class: "tiles"},
      tile("", count(log.size), "entries in the log"),
      tile(lag > 60 ? "warn" : "", witnesses.length ? span(lag * 1000) : "–", "cosigning lag"),
      tile(waiting ? "warn" : "", count(waiting), "waiting for officers"),
      tile(status.freezes.length ? "warn" : "", count(status.freezes.length), status.freezes.length === 1 ? "freeze in force" : "freezes in force"),
      tile("", count(shares), "shares held"),
      tile(audited ? "" : "warn", audited ? span(Date.now() - audited.time_ms) : "never", audited ? "since the last signed audit" : "audited")),
    panel("log", "Log", facts([
      ["newest entry", ago(log.time_ms)],
      ["root", el("code", {}, log.root)],
      ["last audit", audited ? `${audited.by} signed for the first ${count(audited.size)} entries, ${day(audited.time_ms)}` : "no auditor has signed for this log"],
      ["kept", log.kept_from ? `from entry ${count(log.kept_from)}; only hashes of earlier entries` : "every entry"],
    ])),
    panel("witnesses", "Cosigned by", witnesses.length ? table("Witnesses", ["custodian", "entries", "behind", ""], witnesses.map((w) => [
      w.witness,
      w.size == null ? "nothing yet" : count(w.size),
      w.lag_entries ? many(w.lag_entries, "entry", "entries") + ", " + span(w.lag_s * 1000) : "",
      w.why ? el("span", {class: "warn"}, w.why) : w.lag_s > 60 ? pill("warn", "late") : w.lag_entries ? pill("soft", "behind") : pill("good", "up to date"),
    ])) : none("No peer custodian is trusted.")),
    panel("orders", "Disclosure orders", open.length ? table("Orders", ["order", "from", "state", "approved by", "expires"], open.map((o) => {
      const state = stateOf(o), statement = payload(o.statement);
      const badge = state === "open" ? pill("warn", "needs " + many(o.status.open.missing, "approval"))
        : state === "uncosigned" ? pill("warn", "needs cosignatures")
        : state === "cooling_off" ? pill("warn", "cooling off until " + day(o.status.cooling_off.until_ms))
        : pill(state === "executed" ? "bad" : "warn", state === "executed" ? "shares released" : "ready for release");
      return [short(o.id), statement.issuer || "", badge, who(o.approvals.map((a) => a[0])), whole(day(o.expires_ms))];
    })) : none(orders.orders.length ? "No open orders. " + many(orders.orders.length, "order") + " submitted so far." : "No orders were submitted.")),
    panel("proposals", "Open proposals", officers.proposals.length ? table("Proposals", ["proposal", "action", "approved by", "expires"], officers.proposals.map((p) => {
      const statement = payload(p.statement), act = (statement.act && statement.act.do || "").replaceAll("_", " ");
      return [short(p.id), [act, statement.reason ? el("div", {class: "soft"}, statement.reason) : null].filter(Boolean), who(p.approvals), whole(day(p.expires_ms))];
    })) : none(officers.roster ? `No open proposals. ${many(officers.roster.officers.length, "officer")}, ${officers.roster.quorum} must agree.` : "No officers are registered yet.")),
    uncosigned.length ? panel("uncosigned", "Decided, but not in effect", table("Decisions", ["action", "decided", "cosignatures", "missing"], uncosigned.map((w) =>
      [w.what.replaceAll("_", " "), ago(w.since_ms), w.have + " of " + w.needed, w.missing.join(", ")]))) : null,
    status.freezes.length ? panel("freezes", "Frozen", table("Freezes", ["scope", "since entry", "reason"], status.freezes.map((f) =>
      [f.scope === "all" ? "everything" : short(f.scope), count(f.position), f.reason]))) : null,
    ...common,
  ]};
};

// Homes have no connections to each other, and a certificate opens the operator plane of only one.
const otherHomes = (homes) => panel("homes", "Other homes",
  table("Other homes", ["name", "run by", "state"], homes.map((h) =>
    [h.id, [h.legal_entity, el("div", {class: "soft"}, [h.jurisdiction.toUpperCase(), h.contact].filter(Boolean).join(", "))], pill("soft", "not asked")])),
  none("This page says nothing about them. Open their consoles, or run `quorate --home NAME status`."));

const home = async (read, status) => {
  const [view, all, register, trust] = await Promise.all(["/v1/cluster", "/v1/deployment", "/v1/disclosures/0", "/v1/trust"].map(read));
  const homes = (trust ? trust.descriptors : []).map((file) => file.descriptor).filter((d) => d.role === "home" && d.id !== status.cluster);
  const others = homes.map((h) => h.id);
  const clusters = all ? all.clusters : [], peers = clusters.filter((c) => c.role === "home").flatMap((c) => c.nodes);
  const common = [homes.length ? otherHomes(homes) : null, certificates(status, clusters), workers(status, peers), view && cluster(view, status)];
  if (!all) return {others, panels: common};
  const policy = all.policy, custodians = all.clusters.filter((c) => c.role === "custodian");
  const healthy = custodians.filter((c) => c.state === "ok").length, leases = all.leases, backup = all.backup_age_ms;
  const margin = policy.margin;
  const seen = register && Object.entries(register.seen).filter(([, s]) => s.number >= register.last_disclosure).map(([name]) => name);
  return {others, outages: all.outages, warnings: all.warnings, headline: margin == null && "no message can be read", panels: [
    el("ul", {id: "tiles", class: "tiles"},
      tile(margin == null ? "bad" : policy.under_replicated || !margin ? "warn" : "good", margin == null ? "too few" : count(margin), margin == null ? "custodians for a quorum" : "more custodians may be lost"),
      tile(margin == null ? "bad" : healthy < custodians.length ? "warn" : "good", healthy + " of " + custodians.length, "custodians are healthy"),
      tile(backup == null || backup > DAY_MS ? "warn" : "good", backup == null ? "none" : span(backup) + " old", "newest backup"),
      tile("", count(leases.live), "keys leased"),
      tile(all.under_replicated_epochs ? "warn" : "", count(all.under_replicated_epochs), "under-replicated epochs"),
      tile(all.outbox ? "warn" : "", count(all.outbox), "undelivered shares")),
    panel("clusters", "Clusters", table("Clusters", ["name", "run by", "nodes", "state", "latency", "proved log"], all.clusters.map((c) => [
      c.name, [c.entity, el("div", {class: "soft"}, c.jurisdiction.toUpperCase())],
      c.nodes.filter((n) => n.up).length + " of " + c.nodes.length,
      [c.state !== "ok" ? pill(c.state === "unknown" ? "soft" : "bad", c.state.replaceAll("_", " "))
        : c.freezes.length ? pill("warn", many(c.freezes.length, "frozen chat")) : pill("good", "ok"),
      c.cause && el("div", {class: "soft error"}, c.cause)],
      c.latency_ms == null || !c.available ? "" : Math.round(c.latency_ms) + " ms",
      c.log ? [many(c.log.size, "entry", "entries"), el("div", {class: "soft", title: c.log.root}, "cosigned " + ago(c.log.cosigned_ms))]
        : c.role === "home" ? "" : el("span", {class: "soft"}, "nothing yet"),
    ]))),
    panel("margin", "Key policy", el("p", {}, policy.text),
      el("ul", {class: "custodians"}, custodians.map((c) => el("li", {}, el("b", {}, c.name),
        policy.available.includes(c.name) ? pill("good", "available") : pill("bad", c.freezes.includes("everything") ? "frozen" : "missing")))),
      margin == null && policy.would_suffice.length ? el("p", {class: "bad"}, "Needed for a quorum: " + policy.would_suffice.map((s) => s.join(" and ")).join(", or ")) : null),
    panel("leases", "Keys in memory", facts([
      ["live", many(leases.live, "key") + " of at most " + count(leases.max)],
      ["oldest", !leases.live ? "none" : span(leases.oldest_ms) + "; leases expire after " + span(leases.age_ms_max)],
      ["memory", leases.memory_locked ? pill("good", "never swapped") : pill("bad", "not locked: keys may reach a swap file")],
    ])),
    register && panel("register", "Metadata disclosures", register.disclosures ? facts([
      ["entries", count(register.disclosures)],
      ["recorded by", seen.join(", ") || "nobody yet"],
    ]) : none("No disclosures. Record one with `quorate home disclosure enter`.")),
    ...common,
  ]};
};

// Replaces only the panels that changed, which preserves scrolling and text selection.
const show = (parts) => {
  const main = byId("main"), wanted = parts.filter((part) => part);
  const ids = new Set(wanted.map((part) => part.id));
  for (const old of [...main.children]) if (!ids.has(old.id)) old.remove();
  wanted.forEach((part, at) => {
    const old = byId(part.id);
    part.querySelector("details")?.toggleAttribute("open", !!old?.querySelector("details[open]"));
    if (old && old.isEqualNode(part)) return;
    if (old) old.replaceWith(part); else main.insertBefore(part, main.children[at] || null);
  });
  document.title = `${VERDICTS[wanted[0].classList[1]]}: ${byId("name").textContent} – Quorate`;
};

// When the data on the page was requested.
let askedMs = null;
const setState = (state) => {
  document.documentElement.dataset.state = state;
  byId("main").className = state === "ready" ? "" : "stale";
  byId("live").textContent = askedMs == null ? "no data" : "as of " + new Date(askedMs).toISOString().slice(0, 19).replace("T", " ") + "Z";
};

const markStale = (why) => {
  const old = [...byId("main").children].filter((part) => !["healthy", "stale"].includes(part.id));
  const advice = (askedMs == null ? "" : "Everything below is old. ") + "Open the console of another node.";
  show([banner("stale", "unknown", "this node's status cannot be read", [why, advice]), ...old]);
  setState("failed");
};

// A request can hang, and a browser suspends the timers of a hidden page.
const checkAge = () => {
  if (document.documentElement.dataset.state === "ready" && Date.now() - askedMs > FRESH_MS_MAX) {
    markStale(`No answer for more than ${span(FRESH_MS_MAX)}.`);
  }
};

const get = async (path) => {
  const reply = await fetch(path, {cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS_MAX)});
  const body = await reply.json();
  if (!reply.ok) throw new Error(body.detail || "status " + reply.status);
  return body;
};

const refresh = async () => {
  const startedMs = Date.now(), gaps = [];
  // Some routes need a leader. Their failure must not hide the outage that the others report.
  const read = (path) => get(path).catch((e) => { gaps.push(path + ": " + e.message); });
  try {
    const status = await get("/v1/status");
    const found = await (status.role === "home" ? home : custodian)(read, status);
    byId("name").textContent = status.cluster;
    byId("what").textContent = `${status.role}, node ${status.node}, version ${status.version}` + (found.others?.length ? `. Homes not shown: ${found.others.join(", ")}` : "");
    show([...verdicts(status, found, gaps), ...found.panels, status.notes?.length && panel("notes", "Notes", list(status.notes))]);
    askedMs = startedMs;
    setState("ready");
    checkAge();
  } catch (e) {
    markStale(e.message);
  }
  // A slow round is followed at once, so that its data does not grow old in the pause.
  setTimeout(refresh, Math.min(EVERY_MS, startedMs + EVERY_MS - Date.now()));
};

document.addEventListener("visibilitychange", checkAge);
setInterval(checkAge, 1000);
refresh();
