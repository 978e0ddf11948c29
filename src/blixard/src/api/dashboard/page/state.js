// The page's copy of the member's overview.

const POLL_MS = 1000;
const ROLES = ["viewer", "operator", "admin"];

const state = { user: null, cluster: null, problem: "", vm: new Map(), host: new Map(), event: new Map() };

const may = role => ROLES.indexOf(state.user?.role) >= ROLES.indexOf(role);

let pollNow = () => {};

async function poll() {
  let after = null;
  for (;;) {
    if (!document.hidden && !$("app").hidden) {
      try {
        after = await catchUp(after);
        state.problem = "";
      } catch (error) {
        if (error.blixardCode === "BLX-WEB-003") return leave(error.message);
        state.problem = `${error.message} This page may be outdated, and keeps trying.`;
      }
      draw();
    }
    await new Promise(done => setTimeout((pollNow = done), POLL_MS));
  }
}

// Applies all changes after a cursor, and returns the new one.
async function catchUp(after) {
  const feeds = [];
  do {
    const { user, feed } = await call({ overview: { after } });
    state.user = user;
    after = feed.cursor;
    feeds.push(feed);
  } while (feeds.at(-1).more);
  for (const { reset, entries } of feeds) {
    if (reset) {
      state.vm.clear();
      state.host.clear();
      list.isOutdated = true;
    }
    entries.forEach(apply);
  }
  trimEvents();
  return after;
}

function apply([key, value]) {
  if (key === "cluster") {
    if (state.cluster && value.leader && value.leader !== state.cluster.leader) {
      noteEvent({ target: `node ${value.leader}`, word: "leader" });
    }
    state.cluster = value;
    return;
  }
  const [kind] = key.split("/", 1);
  const name = key.slice(kind.length + 1);
  const old = state[kind].get(name);
  if (old && value?.health && value.health !== old.health) {
    noteEvent({ vm: value.name, target: `node ${name}`, word: value.health });
  }
  if (value) state[kind].set(name, value);
  else state[kind].delete(name);
  list.isOutdated ||= kind === "vm";
}

document.addEventListener("visibilitychange", () => pollNow());
