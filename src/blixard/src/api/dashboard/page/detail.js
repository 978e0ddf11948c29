// The panel of one VM.

// `more` has what the VM's row leaves out. It is loaded again when the row changes.
const detail = { row: null, more: {} };

function openVm(name, tab = place.tab === "logs" ? "logs" : "summary") {
  list.current = name;
  go(`vms/${name}/${tab}`);
}

function drawDetail() {
  const vm = state.vm.get(place.vm);
  const tab = vm && (may("operator") ? place.tab : "summary");
  $("detail").hidden = !place.vm;
  fill($("detail-name"), place.vm);
  fill($("detail-state"), ...(vm ? stateWords(vm) : ["does not exist"]).map(badge));
  drawActions(vm);
  for (const choice of $("tabs").children) {
    const own = choice.dataset.tab;
    choice.href = `#vms/${place.vm}/${own}`;
    choice.ariaCurrent = own === tab;
    choice.hidden = !vm || (own !== "summary" && !may("operator"));
    $(own).hidden = own !== tab;
  }
  followOutput(vm, tab);
  if (tab !== "summary") return;
  if (vm !== detail.row) loadDetails(vm);
  drawSummary(vm, detail.more);
}

async function loadDetails(vm) {
  if (vm.name !== detail.row?.name) detail.more = {};
  detail.row = vm;
  const more = await call({ details: { vm: vm.name } }).catch(() => null);
  if (detail.row !== vm) return;
  // After a failure, the next poll tries again.
  if (more) drawSummary(vm, (detail.more = more));
  else detail.row = null;
}

function drawSummary(vm, more) {
  fillFacts($("facts"), {
    Phase: `${vm.phase} for ${age(vm.since)}`,
    Reason: more.reason ?? vm.reason,
    Health: more.check && `${vm.health ?? "unknown"} (${more.check})`,
    "Roll-out": vm.rollout && vm.rollout + (more.group ? `, in group ${more.group}` : ""),
    Host: vm.node && `node ${vm.node}`,
    Address: vm.address && `${vm.address} (${vm.name}.internal)`,
    Ports: more.ports?.join(", "),
    Size: size(vm),
    Hypervisor: vm.hypervisor,
    Volumes: more.volumes && `on node ${more.volumes}`,
    Restarts: vm.restarts,
    Labels: more.labels ?? vm.labels,
    Requires: more.requires,
  });
  fill($("history"), ...(more.events ?? []).map(event => eventItem({ ...event, vm: null })).reverse());
}

$("close").onclick = () => go("vms");
