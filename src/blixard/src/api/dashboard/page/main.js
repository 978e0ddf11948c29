// Navigation and shortcuts. The fragment is the place, such as #vms/web/logs.

const VIEWS = { vms: drawVms, hosts: drawHosts, events: drawEvents };

const SHORTCUTS = {
  v: () => go("vms"),
  h: () => go("hosts"),
  e: () => go("events"),
  s: () => place.vm && openVm(place.vm, "summary"),
  l: () => place.vm && openVm(place.vm, "logs"),
  c: () => place.vm && openVm(place.vm, "console"),
  Escape: () => place.view === "vms" && go("vms"),
  "?": () => $("help").showModal(),
  "/": () => {
    go("vms");
    $("search").focus();
    $("search").select();
  },
};

const place = { view: "vms", vm: "", tab: "summary" };

function go(to) {
  if (location.hash !== `#${to}`) history.pushState(null, "", `#${to}`);
  navigate();
}

function navigate() {
  const token = location.hash.match(/^#login=([\w-]+)/)?.[1];
  if (token) history.replaceState(null, "", "/");
  if (token || !proof) return showGate(token);
  const [view, vm = "", tab] = location.hash.slice(1).split("/");
  place.view = Object.hasOwn(VIEWS, view) ? view : "vms";
  place.vm = view === "vms" && /^[a-z0-9-]{1,63}$/.test(vm) ? vm : "";
  place.tab = tab === "logs" || tab === "console" ? tab : "summary";
  $("gate").hidden = true;
  $("app").hidden = false;
  draw();
  if (place.vm) $($("console").hidden ? "detail" : "keyboard").focus();
  else $(place.view === "vms" ? "list" : place.view).focus();
}

function draw() {
  for (const choice of $("views").children) {
    const view = choice.hash.slice(1);
    choice.ariaCurrent = view === place.view;
    $(view).hidden = view !== place.view;
  }
  const { cluster, user, problem } = state;
  const stale = cluster?.stale ? `Node ${cluster.node} reaches no leader. This page shows its old copy of the state.` : "";
  fill($("warning"), problem || stale);
  if (!cluster) return;
  document.title = `${place.vm || location.host} · Blixard`;
  fill($("user"), `${user.name} · ${user.role}`);
  fill($("vm-count"), count(state.vm.size));
  const healthy = [...state.host.values()].filter(host => host.health === "healthy").length;
  fill($("host-count"), healthy === state.host.size ? count(healthy) : element("b", "bad", `${healthy}/${state.host.size}`));
  drawDetail();
  VIEWS[place.view]();
}

addEventListener("keydown", event => {
  const isTyping = event.target instanceof HTMLInputElement && event.key !== "Escape";
  const isCovered = $("app").hidden || document.querySelector("dialog[open]");
  if (isTyping || isCovered || event.ctrlKey || event.metaKey || event.altKey || !SHORTCUTS[event.key]) return;
  event.preventDefault();
  SHORTCUTS[event.key]();
});
addEventListener("hashchange", navigate);
$("show-help").onclick = SHORTCUTS["?"];
$("toast").onclick = () => fill($("toast"));
navigate();
poll();
