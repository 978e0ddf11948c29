// Elements and formats. Text from the cluster only ever becomes a text node.

const $ = id => document.getElementById(id);
const sleep = ms => new Promise(done => setTimeout(done, ms));

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.filter(child => child || child === 0));
  return made;
}

const button = (text, onclick) => Object.assign(element("button", "", text), { onclick });
const link = (text, place) => Object.assign(element("a", "", text), { href: `#${place}` });

// Replaces only the children that differ, so that the others keep their focus and selected text.
function fill(parent, ...children) {
  children.forEach((child, at) => {
    const old = parent.childNodes[at];
    if (typeof child === "string") child = new Text(child);
    if (!old) parent.append(child);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

// Fills a description list. Facts without a value are left out.
function fillFacts(list, facts) {
  const known = Object.entries(facts).filter(([, value]) => value);
  fill(list, ...known.flatMap(([name, value]) => [element("dt", "", name), element("dd", "", value)]));
}

// Makes `children` the children of `parent`, and moves none that is there already.
function arrange(parent, children) {
  const wanted = new Set(children);
  for (const old of [...parent.children]) if (!wanted.has(old)) old.remove();
  children.forEach((child, at) => {
    if (parent.children[at] !== child) parent.insertBefore(child, parent.children[at] ?? null);
  });
}

function badge(word) {
  const tone =
    /^(running|healthy)$/.test(word) ? "good"
    : /failed|lost|unhealthy/.test(word) ? "bad"
    : /ing$|^(paused|silent|awaited|cordoned)$/.test(word) ? "busy"
    : "";
  return element("span", `badge ${tone}`, word);
}

const count = number => number.toLocaleString("en");
const memory = mib => (mib < 1024 ? `${mib} MiB` : `${+(mib / 1024).toFixed(1)} GiB`);
const sentence = text => text.charAt(0).toUpperCase() + text.slice(1);
const DATE = new Intl.DateTimeFormat(undefined, {
  month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23",
});

function age(since) {
  const seconds = Math.max(0, (Date.now() - since) / 1000);
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([size]) => seconds >= size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

let toastTimer;

function toast(text, tone = "") {
  Object.assign($("toast"), { textContent: text, className: tone });
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => fill($("toast")), tone ? 15000 : 3000);
}
