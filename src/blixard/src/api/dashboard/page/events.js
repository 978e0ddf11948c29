// Events: phase changes of VMs, changes from the audit, and what this page has noticed itself.

const EVENTS_MAX = 300;

// The cluster keeps no history of health and leaders, so the page notes the changes that it sees.
const noticed = { events: [], number: 0 };

function noteEvent(event) {
  noticed.events.push({ ...event, at: Date.now() });
}

// The keys are in the order of the log. The newest comes first.
const eventKeys = () => [...state.event.keys()].sort().reverse();

function trimEvents() {
  const [newest] = (eventKeys()[0] ?? "0").split("/", 1);
  for (const event of noticed.events.splice(0)) {
    state.event.set(`${newest}/~${String(noticed.number++).padStart(12, "0")}`, event);
  }
  for (const key of eventKeys().slice(EVENTS_MAX)) state.event.delete(key);
}

function drawEvents() {
  const events = eventKeys().map(key => state.event.get(key));
  arrange($("event-list"), events.map(event => (event.item ??= eventItem(event.kind ? fromAudit(event) : event))));
}

// A `kind` is a name such as VmStarted or HostMarkedLost.
function fromAudit({ at, kind, target, by }) {
  const words = kind.replace(/^(Vm|Host)/, "").replace(/\B[A-Z]/g, " $&").toLowerCase();
  return {
    at,
    vm: kind.startsWith("Vm") && target,
    target: kind.startsWith("Host") ? `node ${target}` : target,
    reason: by ? `${words} by ${by}` : words,
  };
}

function eventItem({ at, vm, target, word, node, reason }) {
  return element(
    "li",
    "",
    element("time", "", DATE.format(at)),
    vm ? link(vm, `vms/${vm}`) : target && element("span", "name", target),
    word && badge(word),
    node && element("span", "muted", `on node ${node}`),
    reason && element("span", "", reason),
  );
}
