// SPDX-License-Identifier: GPL-3.0-or-later
// Logs in, follows the server's messages, and draws the page.

import { byId } from "./dom.js";
import { setClock } from "./format.js";
import { setJobs, setServer, showJobs } from "./parts/jobs.js";
import { showTitle, showVerdict } from "./parts/verdict.js";
import { showView } from "./router.js";
import { follow, logIn, popLinkToken, session } from "./session.js";
import { forget, onRedraw, outdate, redraw, state } from "./store.js";

const HANDLERS = {
  hello(data) {
    Object.assign(session, data.session, { actions: data.actions });
    state.address = data.address;
    setServer(data.server);
    outdate();
  },
  status(data) {
    state.status = data;
    // It may be an old one. The message "alive" follows if it is not.
    if (!state.seenAt) state.lost ??= "the node has not answered yet";
  },
  alive(data) {
    setClock(data.at);
    if (data.problem) return onLost(data.problem);
    Object.assign(state, { seenAt: data.at, lost: null });
    if (state.status) showTitle(state.status.verdict);
  },
  verdict(data) {
    showTitle(data);
    // A hidden tab hears nothing else, so what it has drawn is old when it comes back.
    state.lost = "this tab was in the background";
  },
  timeline(data) {
    state.timeline = data;
  },
  jobs: (data) => setJobs(data.jobs),
  changed: outdate,
};

function onLost(why) {
  state.lost = why;
  document.title = "? UNKNOWN: this node does not answer";
  redraw();
}

onRedraw(() => {
  if (document.hidden || byId("page").hidden) return;
  showVerdict();
  showView();
  showJobs();
});

// Ages and deadlines go on without a message.
setInterval(redraw, 1000);
document.addEventListener("visibilitychange", redraw);

// A browser may freeze a hidden tab. Its title must not go on saying OK.
document.addEventListener("freeze", () => onLost("the browser has paused this tab"));

// Another link may be opened in a tab that shows this page already.
addEventListener("hashchange", () => location.hash.startsWith("#login=") && location.reload());

async function run() {
  const token = popLinkToken();
  let why = token ? await tryLogIn(token) : "";
  for (;;) {
    if (!why) {
      byId("login").hidden = true;
      byId("page").hidden = false;
      why = await follow((kind, data) => {
        HANDLERS[kind]?.(data);
        redraw();
      }, onLost);
    }
    showLogin(why);
    why = await nextLogin();
  }
}

function showLogin(why) {
  forget();
  byId("ask").close();
  byId("view").replaceChildren();
  byId("page").hidden = true;
  byId("login").hidden = false;
  if (why) byId("login-why").textContent = why;
  document.title = "ctdbpy: log in";
  byId("token").focus();
}

// Returns why it has failed, or "".
const tryLogIn = (token) => logIn(token).then(() => "", (error) => error.message);

function nextLogin() {
  return new Promise((done) => {
    byId("login-form").addEventListener("submit", (event) => {
      event.preventDefault();
      const token = byId("token").value.trim();
      byId("token").value = "";
      byId("login-why").textContent = "";
      done(tryLogIn(token));
    }, { once: true });
  });
}

run();
