// Keeps the page up to date and shows when the connection is lost. The node supplies every value,
// and each is inserted as text. See template.py for the data attributes.
"use strict";

const RETRY_MS = 5000;          // delay after an unusable response
const $ = (id) => document.getElementById(id);

let stream = null;
let pace = 1;                   // seconds between updates
let openedAt = 0;               // when the stream was requested
let updatedAt = 0;              // when the last update arrived
let asOf = $("heard").textContent;

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function fill(element, view) {
  const { text, mark, show, path } = element.dataset;
  if (mark) element.dataset.is = view[mark];
  if (path) element.setAttribute("d", view[path]);
  if (show) element.hidden = !view[show].length;
  if (text) {
    setText(element, view[text]);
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

function onUpdate(event) {
  const view = JSON.parse(event.data);
  if (view.version !== $("version").textContent) {     // another version may have another layout
    stream.close();
    setTimeout(() => location.reload(), RETRY_MS);
    return;
  }
  updatedAt = Date.now();
  asOf = view.at;
  fill(document.documentElement, view);
  showLink();
}

// A connection can die without an error, so detect loss by the absence of updates.
function showLink() {
  const now = Date.now();
  const lost = now - Math.max(updatedAt, openedAt) > (2 * pace + 1) * 1000;
  document.documentElement.classList.toggle("lost", lost);
  setText($("link"), lost ? "Connection lost" : updatedAt < openedAt ? "Connecting" : "Live");
  setText($("heard"), !lost ? asOf
    : `last update ${Math.round((now - (updatedAt || openedAt)) / 1000)} s ago, at ${asOf}`);
}

function connect() {
  if (document.hidden) return;
  if (stream) stream.close();
  stream = new EventSource("page/live");
  stream.addEventListener("pace", (event) => { pace = Number(event.data); });
  stream.addEventListener("message", onUpdate);
  stream.addEventListener("error", () => {
    // The browser reconnects by itself unless the request was rejected.
    if (stream.readyState === EventSource.CLOSED) setTimeout(connect, RETRY_MS);
  });
}

function start() {
  openedAt = Date.now();
  connect();
  showLink();
}

// Close the stream while the page is hidden, to spare the node.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) stream.close();
  else start();
});
setInterval(() => document.hidden || showLink(), 1000);
start();
