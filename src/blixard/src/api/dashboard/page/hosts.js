// A card for each host.

function drawHosts() {
  const hosts = [...state.host.values()].sort((a, b) => a.node - b.node);
  const { id, node } = state.cluster;
  fill($("cluster"), `Cluster ${id}, seen through node ${node}`);
  arrange($("cards"), hosts.map(hostCard));
}

function newCard(node) {
  const title = element("div", "title", element("h2", "", `Node ${node}`), element("span", "badges"), button(""));
  return Object.assign(element("section", "host card", title, element("dl")), { id: `node-${node}` });
}

function hostCard(host) {
  const card = $(`node-${host.node}`) ?? newCard(host.node);
  const words = [host.health, host.cordoned && "cordoned", host.leaving && "leaving"];
  fill(card.querySelector(".badges"), ...words.filter(Boolean).map(badge));
  const toggle = card.querySelector("button");
  fill(toggle, host.cordoned ? "Uncordon" : "Cordon");
  Object.assign(toggle, { hidden: !may("admin"), onclick: () => cordon(host.node, !host.cordoned) });
  const vms = link(`${count(host.vms)} on this host`, "vms");
  vms.onclick = () => setFilter("All", `node:${host.node}`);
  fillFacts(card.lastChild, {
    Role: host.role,
    Address: host.address,
    vCPUs: meter(host.vcpus, count),
    Memory: meter(host.memory, memory),
    VMs: vms,
    Lease: lease(host),
    Cordon: host.reason,
    "No other host": host.stranded.join(", "),
    Labels: host.labels,
  });
  return card;
}

function meter([used, capacity], format) {
  const share = used / Math.max(1, capacity);
  const bar = element("div");
  bar.style.width = `${100 * share}%`;
  return element("div", "", `${format(used)} of ${format(capacity)}`, element("div", share > 0.9 ? "meter full" : "meter", bar));
}

function lease({ health, contactMs, lostInMs }) {
  const seconds = ms => `${(ms / 1000).toFixed(1)} s`;
  if (health === "lost") return "expired";
  if (contactMs === null) return "unknown";
  const loss = health === "silent" && lostInMs !== null ? `; marked lost in ${seconds(lostInMs)}` : "";
  return `last heartbeat ${seconds(contactMs)} ago${loss}`;
}
