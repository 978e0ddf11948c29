// A serial terminal with the VT100 sequences that shells and editors use. The guest is hostile: the
// terminal never answers it, has no links, titles or clipboard, and limits every number and buffer.

const COLUMNS = 80;
const ROWS = 24;
const SCROLLBACK_MAX = 500;
const SEQUENCE_MAX = 512;
const COLORS = [
  "#0b0e14", "#f2777a", "#7fd18b", "#e8c15f", "#6c9ef8", "#cf94e8", "#66cfd6", "#d5dbe5",
  "#7b8799", "#ff9b9d", "#a2e8ab", "#ffdf8a", "#9cc0ff", "#e6b8fa", "#97e9ee", "#ffffff",
];
const PLAIN = {};
const BLANK = { letter: " ", style: PLAIN };

const blankLine = () => Array(COLUMNS).fill(BLANK);
const clamp = (value, min, max) => Math.max(min, Math.min(max, value));

// Splits output into letters, control characters and escape sequences, across the ends of chunks.
class Escapes {
  sequence = null;

  read(text, receiver) {
    for (const letter of text) {
      // An escape also ends a string, such as a title.
      if (letter === "\x1b") this.sequence = "";
      else if (letter < " ") {
        if (letter === "\x07" || letter === "\n") this.sequence = null;
        receiver.control(letter);
      } else if (this.sequence !== null) this.extend(letter, receiver);
      // Without this, a guest could reverse the direction of the text.
      else if (letter <= "~" || !/[\p{Cc}\p{Bidi_Control}]/u.test(letter)) receiver.print(letter);
    }
  }

  extend(letter, receiver) {
    const first = this.sequence[0];
    const isLast =
      first === undefined ? letter >= "0" && !"[]PX^_".includes(letter)
      : first === "[" ? letter >= "@"
      : first < "0";
    if (isLast) receiver.escape?.(this.sequence, letter);
    this.sequence = isLast || this.sequence.length >= SEQUENCE_MAX ? null : this.sequence + letter;
  }
}

class Terminal {
  // The lines that have left the screen since the last drawing.
  scrolled = [];

  // A process has no terminal driver that adds a carriage return to each line feed.
  constructor(isProcess) {
    this.isProcess = isProcess;
    this.reset();
  }

  reset() {
    this.lines = Array.from({ length: ROWS }, blankLine);
    Object.assign(this, { x: 0, y: 0, top: 0, bottom: ROWS - 1, style: PLAIN, saved: [0, 0], arrows: "[" });
  }

  moveTo(x, y) {
    this.x = clamp(x, 0, COLUMNS - 1);
    this.y = clamp(y, 0, ROWS - 1);
  }

  print(letter) {
    if (this.x === COLUMNS) this.lineFeed(0);
    this.lines[this.y][this.x++] = { letter, style: this.style };
  }

  control(letter) {
    if (letter === "\n") this.lineFeed(this.isProcess ? 0 : this.x);
    else if (letter === "\r") this.x = 0;
    else if (letter === "\b") this.moveTo(this.x - 1, this.y);
    else if (letter === "\t") this.moveTo(this.x + 8 - (this.x % 8), this.y);
  }

  lineFeed(x) {
    if (this.y !== this.bottom) return this.moveTo(x, this.y + 1);
    if (this.top === 0 && this.scrolled.push(this.lines[0]) > SCROLLBACK_MAX) this.scrolled.shift();
    this.shift(this.top, this.bottom, 1);
    this.moveTo(x, this.y);
  }

  // Removes lines at `from`, and inserts blank ones at `to`.
  shift(from, to, times) {
    for (let left = Math.min(times, ROWS); left > 0; left--) {
      this.lines.splice(from, 1);
      this.lines.splice(to, 0, blankLine());
    }
  }

  escape(start, last) {
    if (start === "[?1") this.arrows = last === "h" ? "O" : "[";
    else if (/^\[[\d;]*$/.test(start)) this.command(last, start.slice(1).split(";").map(Number));
    else if (start) return;
    else if (last === "c") this.reset();
    else if (last === "7") this.saved = [this.x, this.y];
    else if (last === "8") this.moveTo(...this.saved);
    else if (last === "D" || last === "E") this.lineFeed(last === "E" ? 0 : this.x);
    else if (last === "M") this.command(this.y === this.top ? "T" : "A", [1]);
  }

  command(name, numbers) {
    const { x, y, top, bottom } = this;
    const [line, n] = [this.lines[y], clamp(numbers[0], 1, COLUMNS)];
    switch (name) {
      case "A": return this.moveTo(x, y - n);
      case "B": return this.moveTo(x, y + n);
      case "C": return this.moveTo(x + n, y);
      case "D": return this.moveTo(x - n, y);
      case "G": return this.moveTo(n - 1, y);
      case "d": return this.moveTo(x, n - 1);
      case "H": case "f": return this.moveTo((numbers[1] || 1) - 1, n - 1);
      case "J": case "K": return this.erase(numbers[0], name === "J");
      case "L": return this.shift(bottom, y, n);
      case "M": return this.shift(y, bottom, n);
      case "S": return this.shift(top, bottom, n);
      case "T": return this.shift(bottom, top, n);
      case "X": return line.fill(BLANK, x, x + n);
      case "P": return line.copyWithin(x, x + n).fill(BLANK, Math.max(x, COLUMNS - n));
      case "@": return line.copyWithin(x + n, x).fill(BLANK, x, x + n);
      case "m": return this.setStyle(numbers);
      case "r":
        this.top = Math.min(n, ROWS) - 1;
        this.bottom = clamp((numbers[1] || ROWS) - 1, this.top, ROWS - 1);
        return this.moveTo(0, 0);
    }
  }

  // Part 0 is after the cursor, 1 is before it, and 2 is both.
  erase(part, isScreen) {
    const [before, after] = [part === 1 || part === 2, part === 0 || part === 2];
    this.lines[this.y].fill(BLANK, before ? 0 : this.x, after ? COLUMNS : this.x + 1);
    this.lines.forEach((line, y) => {
      if (isScreen && ((before && y < this.y) || (after && y > this.y))) line.fill(BLANK);
    });
  }

  setStyle(numbers) {
    let style = { ...this.style };
    while (numbers.length) {
      const n = numbers.shift();
      const [tens, ones] = [Math.floor(n / 10), n % 10];
      const part = { 3: "color", 4: "background", 9: "color", 10: "background" }[tens];
      if (n === 0) style = {};
      else if (n === 1 || n === 22) style.bold = n === 1;
      else if (n === 7 || n === 27) style.inverse = n === 7;
      // Only the first 16 colours exist.
      else if (n === 38 || n === 48) numbers.splice(0, numbers[0] === 5 ? 2 : 4);
      else if (part) style[part] = ones < 8 ? COLORS[ones + (tens > 4 ? 8 : 0)] : undefined;
    }
    this.style = style;
  }

  draw(scrollback, screen) {
    scrollback.append(...this.scrolled.splice(0).map(line => lineElement(line, -1)));
    while (scrollback.childElementCount > SCROLLBACK_MAX) scrollback.firstChild.remove();
    const used = Math.max(this.y, this.lines.findLastIndex(line => line.some(cell => cell !== BLANK)));
    fill(screen, ...this.lines.slice(0, used + 1).map((line, y) => lineElement(line, y === this.y ? this.x : -1)));
  }
}

function lineElement(line, cursor) {
  const runs = [];
  const last = Math.max(0, cursor, line.findLastIndex(cell => cell !== BLANK));
  line.slice(0, last + 1).forEach(({ letter, style }, x) => {
    if (style === runs.at(-1)?.style && x !== cursor && x !== cursor + 1) runs.at(-1).text += letter;
    else runs.push({ text: letter, style, isCursor: x === cursor });
  });
  return element("div", "", ...runs.map(runElement));
}

function runElement({ text, style: { color, background, bold, inverse }, isCursor }) {
  const run = element("span", isCursor ? "cursor" : "", text);
  if (inverse) [color, background] = [background ?? COLORS[0], color ?? COLORS[7]];
  if (color) run.style.color = color;
  if (background) run.style.background = background;
  if (bold) run.style.fontWeight = "bold";
  return run;
}
