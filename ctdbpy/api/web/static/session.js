// SPDX-License-Identifier: GPL-3.0-or-later
// The login, requests, and the stream of changes.
//
// A session has two halves, and each request needs both: a cookie that scripts cannot read, and a key that only
// pages of this origin can read. Other pages cannot send the key, and a program on another port of the same
// host, which would get the cookie, does not get the key.

const KEY = "ctdbpy-key";
const RETRY_MS = [100, 500, 1000, 2000, 5000];
const HIDDEN_POLL_MS = 3000;
// The server confirms the verdict every two seconds. Other messages do not prove that it is current.
const SILENCE_MS = 7000;

export class LoggedOut extends Error {}
// The server has refused a request, and says why.
export class Refusal extends Error {}

// Texts and buttons depend on what the session may do: "view", "operate" or "administer".
export const session = { role: "view", name: "", actions: [] };

// The action with this name, if the session may run it.
export const actionOf = (name) => session.actions.find((action) => action.name === name);

// Ends the current stream of messages.
let stream = null;

const headers = () => ({ "Content-Type": "application/json", "X-Ctdbpy-Key": localStorage.getItem(KEY) ?? "" });

export async function post(path, body, signal) {
  const response = await fetch(path, { method: "POST", headers: headers(), body: JSON.stringify(body ?? {}), signal });
  const data = await response.json().catch(() => ({ error: `the answer is no JSON (${response.status})` }));
  if (response.status === 401) throw new LoggedOut(data.error);
  if (!response.ok) throw new Refusal(data.error);
  return data;
}

export async function logIn(token) {
  const data = await post("login", { token });
  localStorage.setItem(KEY, data.key);
}

// The key goes first, because a node that is silent would leave it in the browser.
export async function logOut() {
  const request = post("logout", {}, AbortSignal.timeout(SILENCE_MS));
  localStorage.removeItem(KEY);
  stream?.abort();
  return request;
}

// The token of a link: behind the #, so that it reaches neither logs nor other pages. It is removed at once.
export function popLinkToken() {
  const token = new URLSearchParams(location.hash.slice(1)).get("login");
  if (token) history.replaceState(null, "", location.pathname);
  return token;
}

// Calls `onMessage(kind, data)` for each message, and `onLost(why)` when the node does not answer. While
// the page is hidden it gets only the verdict. Returns when the session has ended, with the reason.
export async function follow(onMessage, onLost) {
  for (let tries = 0; ; tries++) {
    // This tab or another one has logged out.
    if (!localStorage.getItem(KEY)) return "";
    const stop = (stream = new AbortController());
    const hide = () => document.hidden && stop.abort();
    document.addEventListener("visibilitychange", hide);
    try {
      await followHidden(onMessage, onLost);
      if (stop.signal.aborted) continue;
      await read(stop, (kind, data) => {
        if (kind === "status") tries = 0;
        onMessage(kind, data);
      });
      onLost("the connection has ended");
    } catch (error) {
      if (error instanceof LoggedOut) return error.message;
      if (!document.hidden) onLost(error.message);
    } finally {
      document.removeEventListener("visibilitychange", hide);
    }
    if (!document.hidden) {
      await new Promise((done) => setTimeout(done, RETRY_MS[Math.min(tries, RETRY_MS.length - 1)]));
    }
  }
}

// A hidden tab polls for its title. A stream would keep the server asking the nodes for everything, and
// would use up one of the browser's six connections to this host.
async function followHidden(onMessage, onLost) {
  while (document.hidden) {
    try {
      onMessage("verdict", await post("verdict", {}, AbortSignal.timeout(SILENCE_MS)));
    } catch (error) {
      if (error instanceof LoggedOut) throw error;
      onLost(error.message);
    }
    if (!document.hidden) return;
    await new Promise((done) => {
      const signal = AbortSignal.timeout(HIDDEN_POLL_MS);
      signal.addEventListener("abort", done);
      document.addEventListener("visibilitychange", done, { signal });
    });
  }
}

async function read(stop, onMessage) {
  let timer = 0;
  const wait = () => {
    clearTimeout(timer);
    timer = setTimeout(() => stop.abort(new Error("no answer from this node")), SILENCE_MS);
  };
  try {
    wait();
    const response = await fetch("live", { headers: headers(), signal: stop.signal });
    if (response.status === 401) throw new LoggedOut((await response.json()).error);
    if (!response.ok) throw new Error(`this node answers with ${response.status}`);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const parts = (text + value).split("\n\n");
      text = parts.pop();
      for (const part of parts) {
        const match = /^event: ([\w-]+)\ndata: (.*)$/.exec(part);
        if (match?.[1] === "alive") wait();
        if (match) onMessage(match[1], JSON.parse(match[2]));
      }
    }
  } finally {
    clearTimeout(timer);
  }
}
