// Changes of VMs and hosts. The page offers those of the user's role, and the cluster checks each again.

const ACTIONS = {
  start: { fits: vm => !vm.started || vm.phase === "exited" },
  stop: { fits: vm => vm.started, warning: "The VM shuts down, and keeps its disks." },
  restart: { fits: vm => vm.started && vm.phase === "running", warning: "The VM shuts down, and starts again." },
  pause: { fits: vm => vm.started && vm.phase === "running" && !vm.paused },
  resume: { fits: vm => vm.paused },
  delete: { fits: () => true, warning: "This removes the VM with its disks. Type its name to confirm." },
};

// Asks for a confirmation. With `accepts`, it has a text field. Returns the text, or null after Cancel.
function ask(verb, target, text, accepts) {
  fill($("question-title"), `${verb} ${target}?`);
  fill($("question-text"), text);
  fill($("confirm"), verb);
  const check = () => {
    $("confirm").disabled = Boolean(accepts) && !accepts($("answer").value);
  };
  Object.assign($("answer"), { hidden: !accepts, value: "", oninput: check });
  check();
  const dialog = Object.assign($("question"), { returnValue: "" });
  dialog.showModal();
  return new Promise(done => (dialog.onclose = () => done(dialog.returnValue ? $("answer").value : null)));
}

async function send(change, what) {
  try {
    await call(change);
    toast(`${what}: accepted`);
  } catch (error) {
    toast(`${what}: ${error.message}`, "bad");
  }
  pollNow();
}

async function changeVm(vm, action) {
  const { warning } = ACTIONS[action];
  const accepts = action === "delete" ? text => text === vm : null;
  if (warning && (await ask(sentence(action), vm, warning, accepts)) === null) return;
  await send({ change: { vm, action } }, `${sentence(action)} ${vm}`);
}

async function cordon(node, cordoned) {
  const text = "The host gets no new VMs, and keeps its current ones. Reason (optional):";
  const reason = cordoned ? await ask("Cordon", `node ${node}`, text, () => true) : "";
  if (reason === null) return;
  await send({ cordon: { node, cordoned, reason } }, `${cordoned ? "Cordon" : "Uncordon"} node ${node}`);
}

function drawActions(vm) {
  $("actions").hidden = !vm || vm.deleting || !may("operator");
  for (const choice of $("actions").children) {
    const isHidden = $("actions").hidden || !ACTIONS[choice.dataset.action].fits(vm);
    if (isHidden && document.activeElement === choice) $("detail").focus();
    choice.hidden = isHidden;
  }
}

for (const action of Object.keys(ACTIONS)) {
  const choice = button(sentence(action), () => changeVm(place.vm, action));
  choice.dataset.action = action;
  $("actions").append(choice);
}
$("cancel").onclick = () => $("question").close();
