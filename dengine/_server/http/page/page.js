// Keeps the page up to date, and says so when it cannot. What each place shows is decided by the
// node; it is put there as text. template.py says what the attributes mean.
"use strict";

const AGAIN_MS = 5000;          // after an answer that this page can do nothing with
const $ = (id) => document.getElementById(id);

let stream = null;
let pace = 1;                   // seconds between two states
let asked = 0;                  // when the stream was asked for
let heard = 0;                  // when the last state came by it
let asOf = $("heard").textContent;

function put(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function fill(element, shown) {
  const { text, mark, show, path } = element.dataset;
  if (mark) element.dataset.is = shown[mark];
  if (path) element.setAttribute("d", shown[path]);
  if (show) element.hidden = !shown[show].length;
  if (text) {
    put(element, shown[text]);
    return;
  }
  const template = element.querySelector(":scope > template");
  if (template) {
    repeat(element, template, shown[template.dataset.each]);
    return;
  }
  for (const child of element.children) fill(child, shown);
}

function repeat(list, template, rows) {
  while (list.children.length - 1 > rows.length) list.lastElementChild.remove();
  while (list.children.length - 1 < rows.length) {
    list.append(template.content.firstElementChild.cloneNode(true));
  }
  rows.forEach((row, i) => fill(list.children[i + 1], row));
}

function take(event) {
  const shown = JSON.parse(event.data);
  if (shown.version !== $("version").textContent) {     // its page has other places, perhaps
    stream.close();
    setTimeout(() => location.reload(), AGAIN_MS);
    return;
  }
  heard = Date.now();
  asOf = shown.at;
  fill(document.documentElement, shown);
  tell();
}

// A connection may be gone without a word, so silence counts, not errors.
function tell() {
  const now = Date.now();
  const lost = now - Math.max(heard, asked) > (2 * pace + 1) * 1000;
  document.documentElement.classList.toggle("lost", lost);
  put($("link"), lost ? "Connection lost" : heard < asked ? "Connecting" : "Live");
  put($("heard"), !lost ? asOf
    : `last heard ${Math.round((now - (heard || asked)) / 1000)} s ago, at ${asOf}`);
}

function follow() {
  if (document.hidden) return;
  if (stream) stream.close();
  stream = new EventSource("page/live");
  stream.addEventListener("pace", (event) => { pace = Number(event.data); });
  stream.addEventListener("message", take);
  stream.addEventListener("error", () => {
    // The browser tries again by itself, unless it was refused.
    if (stream.readyState === EventSource.CLOSED) setTimeout(follow, AGAIN_MS);
  });
}

function look() {
  asked = Date.now();
  follow();
  tell();
}

// Nobody looks at a hidden page: the node has no work with it.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) stream.close();
  else look();
});
setInterval(() => document.hidden || tell(), 1000);
look();
