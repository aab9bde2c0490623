// Updates the overview from server-sent events. Without this script the page must be reloaded.
"use strict";

function show(parts) {
  for (const [id, markup] of Object.entries(parts)) {
    const part = document.getElementById(id);
    // Leave a focused panel alone, so that its scroll position and selection survive.
    if (part && !part.contains(document.activeElement)) part.innerHTML = markup;
  }
}

// Name the chip of each shard at its leader, so that a view transition moves it to the new leader.
function name(map) {
  for (const chip of map.querySelectorAll("[data-shard]")) chip.style.viewTransitionName = "shard-" + chip.dataset.shard;
}

function follow() {
  const map = document.getElementById("map");
  const skipAnimation = matchMedia("(prefers-reduced-motion: reduce)").matches || !document.startViewTransition;
  const events = new EventSource("/events");
  let first = true, staleTimer;
  events.onmessage = (event) => {
    const parts = JSON.parse(event.data);
    staleTimer = clearTimeout(staleTimer);
    document.body.className = "live";
    if (first || skipAnimation || !parts.map) {
      show(parts);
    } else {
      name(map);
      document.startViewTransition(() => { show(parts); name(map); });
    }
    first = false;
  };
  // The server ends the stream periodically. Mark the page stale only if reconnecting fails.
  events.onerror = () => {
    first = true;
    staleTimer ??= setTimeout(() => { document.body.className = "stale"; }, 3000);
  };
}

if (document.getElementById("verdict")) follow();
