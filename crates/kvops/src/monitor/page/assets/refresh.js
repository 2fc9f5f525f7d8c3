// Fetches the page's contents once a second while it is visible, and merges them into the document.
// Elements stay in place, so scroll positions, focus, open details and the selection survive.
// The verdict is always the node's latest, or else says that it is not.
"use strict";

const PERIOD_MS = 1000;
// A node that runs answers sooner, if only to say that it is paused or busy.
const OVERDUE_MS = 5000;
// Longer than the node's own limit for an answer.
const TIMEOUT_MS = 20000;

const byId = (id) => document.getElementById(id);
const main = document.querySelector("main");
let timer;
// The request whose answer is wanted.
let current;

const isLive = () => byId("live").checked && !document.hidden;

function merge(old, fresh) {
  const selection = getSelection();
  // A card with selected text stands still as a whole, so that it never mixes old and new facts.
  if (old.classList?.contains("card") && !selection.isCollapsed && selection.containsNode(old, true)) {
    old.classList.add("held");
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  mergeChildren(old, fresh);
}

// Children are matched by id where they have one, and else by position.
function mergeChildren(old, fresh) {
  const wanted = [...fresh.childNodes];
  for (const child of [...old.children]) {
    if (child.id && !wanted.some(({ id }) => id === child.id)) child.remove();
  }
  wanted.forEach((child, index) => {
    const there = old.childNodes[index];
    if (there?.nodeName === child.nodeName && there.id === child.id) merge(there, child);
    else old.insertBefore(child, there ?? null);
  });
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
}

function show(html) {
  const fresh = new DOMParser().parseFromString(html, "text/html");
  const isComplete = fresh.getElementById("sections") !== null;
  if (isComplete) mergeChildren(main, fresh.body);
  else merge(byId("verdict"), fresh.getElementById("verdict"));
  mark(isComplete);
}

function showFailure(headline, detail) {
  byId("verdict").className = "problem";
  if (byId("headline").textContent !== headline) byId("headline").textContent = headline;
  byId("detail").textContent = detail;
  byId("others")?.remove();
  byId("facts").replaceChildren();
  mark(false);
}

function mark(isCurrent) {
  main.classList.toggle("stale", !isCurrent);
  if (isCurrent) byId("updated").textContent = `Updated at ${new Date().toLocaleTimeString()}`;
  markLiveness();
}

// A verdict that is not kept up to date loses its colour, and leaves the tab's title.
function markLiveness() {
  main.classList.toggle("paused", !isLive());
  document.title = `${isLive() ? byId("headline").textContent : "Not live"} · ${location.host} · kvcore`;
}

function showSilence() {
  showFailure("The node does not answer", "Its process is stopped or overloaded, or the network is down. This page keeps asking.");
}

async function refresh() {
  stop();
  const request = (current = new AbortController());
  const limit = setTimeout(() => request.abort(), TIMEOUT_MS);
  const overdue = setTimeout(showSilence, OVERDUE_MS);
  // Not against the document's URL: fetch refuses one with a password in it.
  const url = new URL("page/update", location.origin + location.pathname);
  if (byId("keys").checked) url.searchParams.set("keys", "yes");
  if ("anonymous" in document.body.dataset) url.searchParams.set("anonymous", "yes");
  try {
    const response = await fetch(url, { signal: request.signal });
    const text = await response.text();
    if (request !== current) return;
    if (response.ok) {
      show(text);
    } else if (response.status === 401 || response.status === 403) {
      // Asking on would fill the ACL log with failed logins.
      showFailure("The node refuses your login", `${text.slice(0, 200)} Reload the page to log in.`);
      return;
    } else {
      showFailure("The node is unreachable", `The answer has the HTTP status ${response.status}. This page keeps asking.`);
    }
  } catch {
    if (request !== current) return;
    if (request.signal.aborted) showSilence();
    else showFailure("The node is unreachable", "It has ended, or the network is down. This page keeps asking.");
  } finally {
    clearTimeout(limit);
    clearTimeout(overdue);
  }
  schedule(PERIOD_MS);
}

function stop() {
  clearTimeout(timer);
  current?.abort();
  current = undefined;
}

function schedule(delayMs) {
  stop();
  if (isLive()) timer = setTimeout(refresh, delayMs);
  else markLiveness();
}

byId("keys").addEventListener("change", () => {
  // At once, also if the node does not answer.
  document.querySelectorAll(".arguments, .key").forEach((element) => element.remove());
  getSelection().removeAllRanges();
  refresh();
});
byId("live").addEventListener("change", () => schedule(0));
document.addEventListener("visibilitychange", () => schedule(0));
byId("host").textContent = location.host;
byId("updated").textContent = "";
mark(byId("sections") !== null);
schedule(PERIOD_MS);
