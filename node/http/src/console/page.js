"use strict";
// Polls the operator plane and renders its JSON. Data is inserted as text, never as markup.
const EVERY_MS = 5000, ANSWER_MS_MAX = 10000;
const WIDE = new Set(["orders", "clusters"]);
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

// Summarises the node's health, worst first. The "release authority" line is information, not a warning.
const verdict = (status, more) => {
  const warnings = [...status.warnings, ...more].filter((w) => !w.startsWith("release authority:"));
  const unavailable = status.closed != null || !status.unlocked;
  const kind = unavailable ? "bad" : warnings.length ? "warn" : "good";
  const text = status.closed != null ? "Closed: this custodian lost a part of its log"
    : !status.unlocked ? "Locked: the keys of this node are not loaded"
    : warnings.length ? many(warnings.length, "problem needs", "problems need") + " attention"
    : "No problems";
  return el("div", {id: "verdict", class: "verdict " + kind}, el("strong", {}, text),
    warnings.length ? el("ul", {}, warnings.map((w) => el("li", {}, w))) : null);
};

const cluster = (view, status) => {
  const led = (node) => view.groups.filter((g) => g.leader === node).length;
  const leads = (node) => !led(node) ? "" : view.groups.length === 1 ? pill("good", "leads") : "leads " + led(node) + " of " + view.groups.length;
  const leaderless = view.groups.filter((g) => g.leader == null).length;
  const behind = status.groups.reduce((most, g) => Math.max(most, g.last - g.applied), 0);
  return panel("cluster", "Nodes of " + view.cluster,
    table("Nodes", ["node", "address", "", ""], view.members.map((m) =>
      [String(m.node), el("code", {}, m.address), m.voter ? "voter" : "learner", leads(m.node)])),
    leaderless ? el("p", {class: "bad"}, many(leaderless, "group has", "groups have") + " no leader") : null,
    behind > 100 ? el("p", {class: "warn"}, "this node still has to apply " + many(behind, "entry", "entries")) : null);
};

const custodian = async (read, status) => {
  const [view, officers, orders] = await Promise.all([read("/v1/cluster"), read("/v1/officers"), read("/v1/orders")]);
  const log = status.log, audited = log.audited;
  const lag = status.witnesses.reduce((most, w) => Math.max(most, w.lag_s), 0);
  const names = new Map((officers.roster ? officers.roster.officers : []).map((o) => [o.id, o.name]));
  const who = (ids) => ids.map((id) => names.get(id) || id.slice(0, 8) + "…").join(", ") || "nobody yet";
  const stateOf = (o) => typeof o.status === "string" ? o.status : Object.keys(o.status)[0];
  const open = orders.orders.filter((o) => ["open", "cooling_off", "releasable", "executed"].includes(stateOf(o)));
  const waiting = open.filter((o) => stateOf(o) === "open").length + officers.proposals.length;
  const shares = status.versions ? status.versions.shares : null;
  return [
    verdict(status, []),
    el("ul", {id: "tiles", class: "tiles"},
      tile("", count(log.size), "entries in the log"),
      tile(lag > 60 ? "bad" : "good", span(lag * 1000), "cosigning lag"),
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
    panel("witnesses", "Cosigned by", status.witnesses.length ? table("Witnesses", ["custodian", "entries", "behind", ""], status.witnesses.map((w) => [
      w.witness,
      w.size == null ? "nothing yet" : count(w.size),
      w.lag_entries ? many(w.lag_entries, "entry", "entries") + ", " + span(w.lag_s * 1000) : "",
      w.why ? el("span", {class: "warn"}, w.why) : w.lag_s > 60 ? pill("bad", "late") : pill("good", "up to date"),
    ])) : none("No peer custodian is trusted.")),
    panel("orders", "Disclosure orders", open.length ? table("Orders", ["order", "from", "state", "approved by", "expires"], open.map((o) => {
      const state = stateOf(o), statement = payload(o.statement);
      const badge = state === "open" ? pill("warn", "needs " + many(o.status.open.missing, "approval"))
        : state === "cooling_off" ? pill("warn", "cooling off until " + day(o.status.cooling_off.until_ms))
        : pill(state === "executed" ? "bad" : "warn", state === "executed" ? "shares released" : "ready for release");
      return [short(o.id), statement.issuer || "", badge, who(o.approvals.map((a) => a[0])), whole(day(o.expires_ms))];
    })) : none(orders.orders.length ? "No open orders. " + many(orders.orders.length, "order") + " submitted so far." : "No orders were submitted.")),
    panel("proposals", "Open proposals", officers.proposals.length ? table("Proposals", ["proposal", "action", "approved by", "expires"], officers.proposals.map((p) => {
      const statement = payload(p.statement), act = (statement.act && statement.act.do || "").replaceAll("_", " ");
      return [short(p.id), [act, statement.reason ? el("div", {class: "soft"}, statement.reason) : null].filter(Boolean), who(p.approvals), whole(day(p.expires_ms))];
    })) : none(officers.roster ? `No open proposals. ${many(officers.roster.officers.length, "officer")}, ${officers.roster.quorum} must agree.` : "No officers are registered yet.")),
    status.freezes.length ? panel("freezes", "Frozen", table("Freezes", ["scope", "since entry", "reason"], status.freezes.map((f) =>
      [f.scope === "all" ? "everything" : short(f.scope), count(f.position), f.reason]))) : null,
    cluster(view, status),
  ];
};

const home = async (read, status) => {
  const [view, all, register] = await Promise.all([read("/v1/cluster"), read("/v1/deployment"), read("/v1/disclosures/0")]);
  const policy = all.policy, custodians = all.clusters.filter((c) => c.role === "custodian");
  const reachable = custodians.filter((c) => c.available).length, leases = all.leases;
  const margin = policy.margin;
  const seen = Object.entries(register.seen).filter(([, s]) => s.number >= register.number).map(([name]) => name);
  return [
    verdict(status, all.warnings),
    el("ul", {id: "tiles", class: "tiles"},
      tile(margin == null ? "bad" : policy.under_replicated ? "warn" : "good", margin == null ? "unavailable" : count(margin), margin == null ? "no quorum of custodians" : "more custodians may be lost"),
      tile(reachable < custodians.length ? "warn" : "good", reachable + " of " + custodians.length, "custodians answer"),
      tile("", count(leases.live), "keys leased"),
      tile(all.under_replicated_epochs ? "warn" : "", count(all.under_replicated_epochs), "under-replicated epochs"),
      tile(all.outbox ? "warn" : "", count(all.outbox), "undelivered shares"),
      tile("", count(register.number), "disclosures of metadata")),
    panel("clusters", "Clusters", table("Clusters", ["name", "run by", "nodes", "", "latency", "proved log"], all.clusters.map((c) => [
      c.name, [c.entity, el("div", {class: "soft"}, c.jurisdiction.toUpperCase())],
      c.nodes.filter((n) => n.up).length + " of " + c.nodes.length,
      !c.available ? pill("bad", "unreachable") : c.freezes.length ? pill("warn", "frozen: " + c.freezes.length) : pill("good", "available"),
      c.latency_ms == null ? "" : Math.round(c.latency_ms) + " ms",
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
      ["memory", leases.memory_locked ? pill("good", "locked") : pill("bad", "not locked: keys may reach a swap file")],
    ])),
    panel("register", "Metadata disclosures", register.number ? facts([
      ["entries", count(register.number)],
      ["recorded by", seen.join(", ") || "nobody yet"],
    ]) : none("No disclosures. Record one with `quorate home disclosure enter`.")),
    cluster(view, status),
  ];
};

// Replaces only the panels that changed, which preserves scrolling and text selection.
const show = (parts) => {
  const main = byId("main"), wanted = parts.filter((part) => part);
  const ids = new Set(wanted.map((part) => part.id));
  for (const old of [...main.children]) if (!ids.has(old.id)) old.remove();
  wanted.forEach((part, at) => {
    const old = byId(part.id);
    if (old && old.isEqualNode(part)) return;
    if (old) old.replaceWith(part); else main.insertBefore(part, main.children[at] || null);
  });
};

const live = (on, text) => {
  byId("live").className = on ? "on" : "off";
  byId("live").lastElementChild.textContent = text;
  byId("main").className = on ? "" : "stale";
};

const refresh = async () => {
  const read = async (path) => {
    const reply = await fetch(path, {cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS_MAX)});
    const body = await reply.json();
    if (!reply.ok) throw new Error(body.detail || path + ": " + reply.status);
    return body;
  };
  try {
    const status = await read("/v1/status");
    const parts = await (status.role === "home" ? home : custodian)(read, status);
    document.title = status.cluster + " – Quorate";
    byId("name").textContent = status.cluster;
    byId("what").textContent = `${status.role}, node ${status.node}, version ${status.version}`;
    show(parts);
    live(true, "as of " + new Date().toISOString().slice(11, 19) + "Z");
    document.documentElement.dataset.state = "ready";
  } catch (e) {
    live(false, "no answer: " + e.message);
    document.documentElement.dataset.state = "failed";
  }
};

const poll = async () => {
  if (!document.hidden) await refresh();
  setTimeout(poll, EVERY_MS);
};
document.addEventListener("visibilitychange", () => { if (!document.hidden) refresh(); });
poll();
