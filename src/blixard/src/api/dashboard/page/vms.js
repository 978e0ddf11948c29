// The list of VMs. Only the rows on the screen have elements.

const SPARE_ROWS = 6;
const NAME_ORDER = new Intl.Collator("en", { numeric: true });

const FILTERS = {
  All: () => true,
  Running: vm => vm.phase === "running",
  Problems: vm =>
    ["failed", "lost", "pending"].includes(vm.phase) ||
    (vm.phase === "paused" && !vm.paused) ||
    vm.health === "unhealthy" ||
    vm.rollout === "failed",
  Stopped: vm => ["stopped", "exited"].includes(vm.phase),
};

// `current` is the name of the VM that the keyboard is on.
const list = { isOutdated: true, sorted: [], shown: [], filter: "All", current: null };

const rowHeight = () => parseInt(getComputedStyle($("list")).getPropertyValue("--row"));
const currentRow = () => Math.max(0, list.shown.findIndex(vm => vm.name === list.current));
const size = vm => `${vm.vcpus} vCPU · ${memory(vm.memory)}`;

function stateWords(vm) {
  const pausing = vm.paused && vm.phase === "running" && "pausing";
  const rollout = vm.rollout && `update ${vm.rollout}`;
  return [vm.phase, vm.deleting && "deleting", pausing, vm.health, rollout].filter(Boolean);
}

function matches(vm, word) {
  if (word.startsWith("node:")) return word === `node:${vm.node}`;
  if (word === "healthy") return vm.health === word;
  vm.text ??= [vm.name, ...stateWords(vm), vm.address, vm.labels, vm.reason].join(" ").toLowerCase();
  return vm.text.includes(word);
}

function filterVms() {
  const words = $("search").value.toLowerCase().split(" ").filter(Boolean);
  const found = list.sorted.filter(vm => words.every(word => matches(vm, word)));
  list.shown = found.filter(FILTERS[list.filter]);
  for (const choice of $("filters").children) {
    const number = found.filter(FILTERS[choice.value]).length;
    const tone = choice.value === "Problems" && number ? "bad" : "";
    fill(choice, `${choice.value} `, element("small", tone, count(number)));
    choice.ariaPressed = choice.value === list.filter;
  }
  $("no-vms").hidden = list.shown.length > 0;
  fill($("no-vms"), state.vm.size ? "No VM matches the filter." : 'There are no VMs. Create one with "blixard run".');
}

function setFilter(filter, text = $("search").value) {
  list.filter = filter;
  if (text !== $("search").value) $("search").value = text;
  filterVms();
  $("list").scrollTop = 0;
  drawVms();
}

function drawVms() {
  if (!state.cluster) return;
  if (list.isOutdated) {
    list.sorted = [...state.vm.values()].sort((a, b) => NAME_ORDER.compare(a.name, b.name));
    list.isOutdated = false;
    filterVms();
  }
  const height = rowHeight();
  $("rows").style.height = `${list.shown.length * height}px`;
  const first = Math.max(0, Math.floor($("list").scrollTop / height) - SPARE_ROWS);
  const end = first + Math.ceil($("list").clientHeight / height) + 2 * SPARE_ROWS;
  const current = list.shown[currentRow()];
  arrange($("rows"), list.shown.slice(first, end).map((vm, at) => vmRow(vm, first + at, height, vm === current)));
  $("list").setAttribute("aria-activedescendant", current ? `row-${current.name}` : "");
}

function vmRow(vm, at, height, isCurrent) {
  const id = `row-${vm.name}`;
  const row = Object.assign($(id) ?? element("div"), {
    id,
    className: isCurrent ? "row current" : "row",
    role: "option",
    ariaSelected: vm.name === place.vm,
    ariaPosInSet: at + 1,
    ariaSetSize: list.shown.length,
    onclick: () => openVm(vm.name),
  });
  row.style.top = `${at * height}px`;
  fill(
    row,
    element("span", "name", vm.name),
    element("span", "badges", ...stateWords(vm).map(badge)),
    element("span", "", vm.node ? `node ${vm.node}` : "–"),
    element("span", "wide", size(vm)),
    element("span", "wide", vm.address ?? "–"),
    element("span", "wide", age(vm.since)),
    element("span", "", vm.reason),
  );
  return row;
}

function moveInList(rows) {
  const at = Math.max(0, Math.min(list.shown.length - 1, currentRow() + rows));
  const [box, height] = [$("list"), rowHeight()];
  list.current = list.shown[at]?.name;
  box.scrollTop = Math.min(at * height, Math.max(box.scrollTop, (at + 1) * height - box.clientHeight));
  drawVms();
}

function openCurrent() {
  if (list.shown.length) openVm(list.shown[currentRow()].name);
}

$("list").onkeydown = event => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const page = Math.floor($("list").clientHeight / rowHeight());
  const steps = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1, PageDown: page, PageUp: -page, End: Infinity, Home: -Infinity };
  if (event.key === "Enter") openCurrent();
  else if (steps[event.key]) moveInList(steps[event.key]);
  else return;
  event.preventDefault();
};
$("search").onkeydown = event => {
  if (event.key === "Enter") openCurrent();
  else if (event.key === "ArrowDown") $("list").focus();
  else return;
  event.preventDefault();
};
$("search").oninput = () => setFilter(list.filter);
$("list").onscroll = drawVms;
addEventListener("resize", drawVms);
for (const value of Object.keys(FILTERS)) {
  $("filters").append(Object.assign(button(value, () => setFilter(value)), { value }));
}
