// Keeps the page up to date and shows when the connection is lost. The node supplies every value,
// and each is inserted as text. See template.py for the data attributes.
"use strict";

const PERIOD_MS = 1000;         // between updates
const SLOW_MS = 5000;           // while the tab is hidden, and after a refusal
const TIMEOUT_MS = 3000;        // since a connection can die without an error
const $ = (id) => document.getElementById(id);

let updatedAt = Date.now();     // when the last update arrived
let asOf = $("heard").textContent;
let timer = null;               // null while a request is under way

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Like setText, with the parts between backticks as code.
function setCode(element, text) {
  const parts = text.split(/`([^`]*)`/);
  if (element.textContent === parts.join("")) return;     // which keeps a selection
  element.replaceChildren(...parts.map((part, i) =>
    i % 2 ? Object.assign(document.createElement("code"), { textContent: part }) : part));
}

function fill(element, view) {
  const { text, mark, show, path } = element.dataset;
  if (mark) element.dataset.is = view[mark];
  if (path) element.setAttribute("d", view[path]);
  if (show) element.hidden = !view[show].length;
  if (text) {
    ("code" in element.dataset ? setCode : setText)(element, view[text]);
    return;
  }
  const template = element.querySelector(":scope > template");
  if (template) {
    repeat(element, template, view[template.dataset.each]);
    return;
  }
  for (const child of element.children) fill(child, view);
}

function repeat(list, template, rows) {
  while (list.children.length - 1 > rows.length) list.lastElementChild.remove();
  while (list.children.length - 1 < rows.length) {
    list.append(template.content.firstElementChild.cloneNode(true));
  }
  rows.forEach((row, i) => fill(list.children[i + 1], row));
}

// Says whether the figures are current. Old ones stay on the page, and look old.
function showLink(link, isOld) {
  document.documentElement.classList.toggle("old", isOld);
  setText($("link"), link);
  const seconds = Math.round((Date.now() - updatedAt) / 1000);
  setText($("heard"), isOld ? `last update ${seconds} s ago, at ${asOf}` : asOf);
}

function showFailure(link, headline, remedy) {
  const standing = `${remedy} The figures below are from ${asOf}.`;
  fill(document.querySelector(".verdict"), { mark: "bad", verdict: headline, standing, troubles: [] });
  document.title = `${headline} – ${$("cluster").textContent}`;
  showLink(link, true);
}

// Returns the delay until the next attempt.
async function update() {
  const response = await fetch(new URL("page/live", location.origin + location.pathname), {
    headers: { Accept: "application/x-dengine-view" },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (response.status === 401) {
    showFailure("Signed out", "Your token is no longer valid", "Reload this page to sign in again.");
    return SLOW_MS;
  }
  const view = await response.json();
  if (!response.ok) throw new Error(response.statusText);
  if (view.version !== $("version").textContent) {     // another version may have another layout
    location.reload();
    return SLOW_MS;
  }
  updatedAt = Date.now();
  asOf = view.at;
  fill(document.documentElement, view);
  showLink("Live", false);
  return PERIOD_MS;
}

async function poll() {
  timer = null;
  const delay = await update().catch(() => {
    const node = $("node").textContent.replace("node", "Node");
    showFailure("Connection lost", `${node} does not answer`,
      "Check that it is running, or open the page of another node.");
    return PERIOD_MS;
  });
  timer = setTimeout(poll, document.hidden ? SLOW_MS : delay);
}

// A browser may hold back the timers of a hidden tab for a long time.
document.addEventListener("visibilitychange", () => {
  if (document.hidden || timer === null) return;
  if (Date.now() - updatedAt > SLOW_MS + TIMEOUT_MS) showLink("Connecting", true);
  clearTimeout(timer);
  poll();
});
poll();
