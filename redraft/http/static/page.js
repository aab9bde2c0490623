// What has changed on the first page comes by itself; without this script one loads it again.
"use strict";

function show(parts) {
  for (const [id, markup] of Object.entries(parts)) {
    const part = document.getElementById(id);
    // Whoever reads or scrolls a table keeps it as it is.
    if (part && !part.contains(document.activeElement)) part.innerHTML = markup;
  }
}

// Name the chip of each shard at its leader, so that a view transition moves it to the new leader.
function name(map) {
  for (const chip of map.querySelectorAll("[data-shard]")) chip.style.viewTransitionName = "shard-" + chip.dataset.shard;
}

function follow() {
  const map = document.getElementById("map");
  const calm = matchMedia("(prefers-reduced-motion: reduce)").matches || !document.startViewTransition;
  const events = new EventSource("/events");
  let first = true, silence;
  events.onmessage = (event) => {
    const parts = JSON.parse(event.data);
    silence = clearTimeout(silence);
    document.body.className = "live";
    if (first || calm || !parts.map) {
      show(parts);
    } else {
      name(map);
      document.startViewTransition(() => { show(parts); name(map); });
    }
    first = false;
  };
  // A connection ends now and then, and is made again at once.
  events.onerror = () => {
    first = true;
    silence ??= setTimeout(() => { document.body.className = "stale"; }, 3000);
  };
}

if (document.getElementById("verdict")) follow();
