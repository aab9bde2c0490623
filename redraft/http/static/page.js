// Updates the overview from server-sent events. Without this script the page must be reloaded.
"use strict";

const SILENCE_MS = 8000;  // a live node sends an event at least every three seconds
const RECONNECT_MS = 500;
const SCROLLING = ".scrolls, ul", FOCUSABLE = ".scrolls, a";
const pending = new Map();
let staleTimer;

// Replace a panel's content, keeping its scroll positions and the keyboard focus.
function replace(panel, markup) {
  const offsets = [...panel.querySelectorAll(SCROLLING)].map((each) => [each.scrollLeft, each.scrollTop]);
  const focused = [...panel.querySelectorAll(FOCUSABLE)].indexOf(document.activeElement);
  panel.innerHTML = markup;
  panel.querySelectorAll(SCROLLING).forEach((each, at) => each.scrollTo(...offsets[at] ?? [0, 0]));
  panel.querySelectorAll(FOCUSABLE)[focused]?.focus({ preventScroll: true });
}

// A panel with selected text is updated later, so that the text can be copied. The verdict never waits.
function show(panels) {
  for (const [id, markup] of Object.entries(panels)) pending.set(id, markup);
  const selection = getSelection();
  for (const [id, markup] of pending) {
    const panel = document.getElementById(id);
    if (!panel || (id !== "verdict" && !selection.isCollapsed && panel.contains(selection.anchorNode))) continue;
    replace(panel, markup);
    pending.delete(id);
  }
}

function expectEvent() {
  clearTimeout(staleTimer);
  staleTimer = setTimeout(() => { document.body.className = "stale"; }, SILENCE_MS);
}

function follow(isRetry) {
  const events = new EventSource("/events" + location.search);
  events.onmessage = (event) => {
    show(JSON.parse(event.data));
    document.body.className = "live";
    isRetry = false;
    expectEvent();
  };
  // The server ends the stream periodically. The browser's own reconnection would give up at a 503 during a restart.
  events.onerror = () => {
    events.close();
    if (isRetry) document.body.className = "stale";
    setTimeout(follow, isRetry ? 4 * RECONNECT_MS : RECONNECT_MS, true);
  };
}

if (document.getElementById("verdict")) {
  expectEvent();
  follow(false);
}

// A choice in a list takes effect at once. Without this script, the form's button applies it.
for (const select of document.querySelectorAll("select")) select.onchange = () => select.form.requestSubmit();
