// The logs and the console of the open VM.

const LOG_LETTERS_MAX = 200000;
const LOG_PARTS_MAX = 2000;
const RETRY_MS = 2000;
const DRAW_MS = 30;
const KEYS_PER_CALL = 2000;
const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
const KEYS = {
  Enter: "\n", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~",
};

const output = { source: "", stop: null, view: null };

// Plain text. Escape sequences are dropped, so a guest cannot hide or change earlier lines.
class LogView {
  box = $("logs");
  text = "";
  letters = 0;

  constructor() {
    fill(this.box);
  }

  print(letter) {
    this.text += letter;
  }

  control(letter) {
    if (letter === "\n" || letter === "\t") this.text += letter;
  }

  notice(text) {
    this.draw();
    this.add(element("span", "notice", text));
  }

  draw() {
    if (this.text) this.add(new Text(this.text.slice(-LOG_LETTERS_MAX / 2)));
    this.text = "";
  }

  add(part) {
    this.box.append(part);
    this.letters += part.textContent.length;
    while (this.letters > LOG_LETTERS_MAX || this.box.childNodes.length > LOG_PARTS_MAX) {
      this.letters -= this.box.removeChild(this.box.firstChild).textContent.length;
    }
  }
}

class ConsoleView extends Terminal {
  box = $("screen");
  unsent = [];
  isSending = false;

  constructor(vm, number) {
    super(vm.hypervisor === "process");
    this.number = number;
    this.box.replaceChildren(element("div"), element("div"));
  }

  draw() {
    super.draw(...this.box.children);
  }

  // A single call at a time keeps the keys in order.
  async type(text) {
    for (const letter of text) this.unsent.push(letter === "\n" && !this.isProcess ? "\r" : letter);
    this.box.scrollTop = this.box.scrollHeight;
    if (this.isSending) return;
    this.isSending = true;
    try {
      while (this.unsent.length) {
        await call({ keys: { console: this.number, text: this.unsent.splice(0, KEYS_PER_CALL).join("") } });
      }
    } catch (error) {
      this.unsent = [];
      toast(error.message, "bad");
    }
    this.isSending = false;
  }
}

function followOutput(vm, tab) {
  const source = tab === "logs" || tab === "console" ? `${vm.name}/${tab}` : "";
  if (source === output.source) return;
  output.stop?.abort();
  Object.assign(output, { source, stop: new AbortController(), view: null });
  for (const id of ["logs", "screen", "stream-status"]) fill($(id));
  if (source) keepReading(vm, tab, output.stop.signal);
}

async function keepReading(vm, tab, signal) {
  fill($("stream-status"), "Connecting…");
  while (!signal.aborted) {
    const reason = await readOutput(vm, tab, signal).then(() => "The output has ended.", error => error.message);
    if (!signal.aborted) fill($("stream-status"), `${reason} Trying again…`);
    do await sleep(RETRY_MS);
    while (document.hidden && !signal.aborted);
  }
}

async function readOutput(vm, tab, signal) {
  const [decoder, escapes] = [new TextDecoder(), new Escapes()];
  let [view, timer, rested] = [null, null, performance.now()];
  for await (const message of stream({ [tab]: { vm: vm.name } }, signal)) {
    view ??= output.view = tab === "logs" ? new LogView() : new ConsoleView(vm, message.console);
    fill($("stream-status"));
    if (message.notice) keepAtEnd(view.box, () => view.notice(message.notice));
    const bytes = Uint8Array.from(atob(message.data ?? ""), letter => letter.charCodeAt(0));
    escapes.read(decoder.decode(bytes, { stream: true }), view);
    timer ??= setTimeout(() => {
      timer = null;
      if (output.view === view) keepAtEnd(view.box, () => view.draw());
    }, DRAW_MS);
    // A guest that prints without a pause must not block the page.
    if (performance.now() - rested > DRAW_MS) rested = await sleep(0).then(() => performance.now());
  }
}

// Follows new output, unless the user has scrolled up.
function keepAtEnd(box, change) {
  const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 30;
  change();
  if (isAtEnd) box.scrollTop = box.scrollHeight;
}

// The bytes of a key that is not text. The browser keeps Shift+Tab and pasting.
function keyBytes({ key, ctrlKey, shiftKey, altKey, metaKey, isComposing }) {
  if (metaKey || altKey || isComposing || (shiftKey && key === "Tab")) return null;
  if (ctrlKey) return /^[a-uw-z[\\\]^_@ ]$/.test(key) ? String.fromCharCode(key.charCodeAt(0) & 31) : null;
  return ARROWS[key] ? `\x1b${output.view?.arrows}${ARROWS[key]}` : KEYS[key];
}

const type = text => output.view?.type?.(text);

$("keyboard").onkeydown = event => {
  event.stopPropagation();
  const bytes = keyBytes(event);
  if (!bytes) return;
  event.preventDefault();
  type(bytes);
};
for (const name of ["input", "compositionend"]) {
  $("keyboard").addEventListener(name, ({ isComposing, target }) => {
    if (isComposing) return;
    type(target.value);
    target.value = "";
  });
}
$("screen").onclick = () => {
  if (getSelection().isCollapsed) $("keyboard").focus();
};
// Phones lack these keys.
for (const [text, key] of Object.entries({ Esc: "Escape", Tab: "Tab", "^C": "c", "^D": "d", "↑": "ArrowUp", "↓": "ArrowDown" })) {
  $("special-keys").append(button(text, () => {
    type(keyBytes({ key, ctrlKey: text.startsWith("^") }));
    $("keyboard").focus();
  }));
}
