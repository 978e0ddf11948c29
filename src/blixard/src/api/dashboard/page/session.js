// Signing in and out, and calls to the member.

const CALL_MAX_MS = 30000;

// The session's second secret. Unlike the cookie, it never goes to other ports of this host.
const proof = localStorage.getItem("proof");

const failure = ({ code, message }) =>
  Object.assign(new Error(sentence(message) + (code ? ` (${code})` : "")), { blixardCode: code });

async function post(path, secret, body, signal = AbortSignal.timeout(CALL_MAX_MS)) {
  const headers = { Authorization: `Bearer ${secret}` };
  // With the page's own policy, some browsers would hide the origin.
  const request = { method: "POST", headers, body: JSON.stringify(body), signal, referrerPolicy: "same-origin" };
  const answer = await fetch(path, request).catch(() => {
    throw new Error(`No answer from ${location.host}.`);
  });
  if (answer.ok) return answer;
  const refusal = await answer.json().catch(() => ({ error: { message: `HTTP status ${answer.status}` } }));
  throw failure(refusal.error);
}

const call = async body => (await post("/call", proof, body)).json();

// The objects of an endless answer.
async function* stream(body, signal) {
  const reader = (await post("/call", proof, body, signal)).body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const lines = (rest + part.value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      signal.throwIfAborted();
      const message = JSON.parse(line);
      if (message.error) throw failure(message.error);
      yield message;
    }
  }
}

// Only a click spends the link. Previews and scanners may run scripts, but they do not click.
function showGate(token) {
  const advice = sessionStorage.getItem("ended") ?? 'Run "blixard dashboard" to get a link that signs you in.';
  sessionStorage.removeItem("ended");
  fill($("gate-text"), token ? "This link works once. It signs this browser in for 12 hours." : advice);
  $("app").hidden = true;
  $("gate").hidden = false;
  $("sign-in").hidden = !token;
  $("sign-in").focus();
  $("sign-in").onclick = () => signIn(token);
}

async function signIn(token) {
  $("sign-in").disabled = true;
  try {
    localStorage.setItem("proof", (await (await post("/login", token)).json()).proof);
    location.reload();
  } catch (error) {
    fill($("gate-text"), error.message);
    Object.assign($("sign-in"), { disabled: false, hidden: Boolean(error.blixardCode) });
  }
}

// Loads the page again, which drops everything that the session has seen. The proof stays if another tab
// has just signed in.
function leave(reason) {
  if (localStorage.getItem("proof") === proof) localStorage.removeItem("proof");
  if (reason) sessionStorage.setItem("ended", reason);
  location.reload();
}

$("sign-out").onclick = () => post("/logout", proof).finally(() => leave());
addEventListener("storage", () => localStorage.getItem("proof") && location.reload());
