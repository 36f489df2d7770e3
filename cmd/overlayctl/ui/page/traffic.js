// Who talks to whom. It uses the helpers of page.js. The hosts sample packets only while this view is open.
"use strict";

/**
 * As defined in traffic.go.
 * @typedef {{client: string, server: string, port: string, network: string, sent: number, received: number, drops: number, reason: string,
 *   denied: number, audited: number, policies: string[]}} Talk
 */

const shownTalks = 30;

/** @type {Record<string, Talk[]>} */
let talks = {};

/** @param {Talk} t */
function lossesOfTalk(t) {
  const by = t.policies.join(", ") || "network policy";
  const parts = [];
  if (t.denied) parts.push(`${t.denied.toLocaleString("en")} denied by ${by}`);
  if (t.audited) parts.push(`${t.audited.toLocaleString("en")} would be denied by ${by}`);
  if (t.drops) parts.push(`${t.drops.toLocaleString("en")} ${t.reason}`);
  return parts.join("; ") || "0";
}

function listTalks() {
  const words = part("traffic-filter", HTMLInputElement).value.trim().toLowerCase();
  const all = (talks[part("traffic-by", HTMLSelectElement).value] ?? []).filter((t) => [t.client, t.server, t.port, t.network].some((x) => x.toLowerCase().includes(words)));
  rows("traffic-rows", all.slice(0, shownTalks).map((t) => [
    t.client, t.server, t.port, t.network, [rate(t.sent), "number"], [rate(t.received), "number"],
    [lossesOfTalk(t), t.drops || t.denied ? "broken" : ""],
  ]));
  const count = all.length > shownTalks ? `The first ${shownTalks} of ${all.length}. ` : all.length ? "" : "No traffic seen yet. ";
  say(part("traffic-note", HTMLElement), `${count}Rates are sampled over 4 s. Drops are overlayd's, since this view was opened. A denied pair stays for an hour. A worker does not see other hosts' encrypted networks.`);
}

async function sample() {
  try {
    if (part("traffic", HTMLDetailsElement).open) talks = await ask("traffic");
    listTalks();
  } catch (e) {
    say(part("traffic-note", HTMLElement), `Not known: ${e instanceof Error ? e.message : e}`);
  }
  return layout.hosts.length > labelledHosts ? 5000 : 2000;
}

part("traffic", HTMLDetailsElement).addEventListener("toggle", sample);
part("traffic-by", HTMLSelectElement).addEventListener("change", listTalks);
part("traffic-filter", HTMLInputElement).addEventListener("input", listTalks);
repeat(sample);
