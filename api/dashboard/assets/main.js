// The entry point: logging in and out, and the frame around the sections.

import { Client } from "./api.js";
import { Cluster } from "./cluster.js";
import { renderDaemons } from "./daemons.js";
import { $, h, patch } from "./dom.js";
import { renderHealth } from "./health.js";
import { renderLegions } from "./legions.js";
import { limitsOnScreen, renderLimits } from "./limits.js";
import { renderNodes } from "./nodes.js";
import { renderCertificates, renderCrons, renderLocks, renderUpstreams } from "./tables.js";
import { capitalize, icon, loading, time } from "./ui.js";

const storageKey = "cohort-token";
const maxDrawPause = 2000; // in milliseconds
const wrongToken = "This node does not accept that token.";
const revokedToken = "This node no longer accepts your token. Log in with a current one.";
const sections = { health: renderHealth, nodes: renderNodes, legions: renderLegions, daemons: renderDaemons, limits: renderLimits };
const optionalSections = { crons: renderCrons, locks: renderLocks, certificates: renderCertificates, upstreams: renderUpstreams };

let client = null;

// logIn verifies the token and shows the cluster. ifRejected is the message for a token that the node does not know.
async function logIn(token, ifRejected) {
  if (!/^[!-~]+$/.test(token)) return logOut(ifRejected); // not valid in a header
  client?.close();
  const own = (client = new Client(token));
  let scope;
  try {
    ({ scope } = await own.get("v1/token"));
  } catch (error) {
    if (!own.closed) logOut(error.status === 401 ? ifRejected : error.message);
    return;
  }
  if (own.closed) return;
  sessionStorage.setItem(storageKey, token);
  $("#token").value = "";
  $("#confirm").close();
  $("#login").hidden = true;
  $("#app").hidden = false;
  const cluster = new Cluster(own, scope);
  render(cluster);
  cluster.watch({
    onChange: paced(() => {
      if (!own.closed) render(cluster);
    }),
    onRevoked: () => logOut(revokedToken),
    onNewScope: () => logIn(token, revokedToken),
    limitsOnScreen,
  });
}

// paced returns a function that schedules draw, and merges the calls that arrive until then. With hundreds of limits, drawing after
// every response would leave the browser no time for input and for further responses.
function paced(draw) {
  const pauseFactor = 4; // the pause after drawing, as a multiple of its duration
  let scheduled = false;
  let notBefore = 0;
  const run = () => {
    scheduled = false;
    const start = performance.now();
    draw();
    const end = performance.now();
    notBefore = end + Math.min(pauseFactor * (end - start), maxDrawPause);
  };
  return () => {
    if (scheduled) return;
    scheduled = true;
    setTimeout(run, notBefore - performance.now());
  };
}

// withScopeHint adds advice to the message for a rejected token that was copied from the configuration with its scope.
function withScopeHint(message, token) {
  const prefix = token.match(/^(admin|limits|use|read):/)?.[0];
  return prefix ? `${message} Leave out the prefix “${prefix}”: the token is only the part after the colon.` : message;
}

// logOut forgets the token and the data, and shows the login form with an optional message.
function logOut(message) {
  client?.close();
  sessionStorage.removeItem(storageKey);
  for (const element of document.querySelectorAll(".content, #source, #toast, #confirm > h2, #confirm > p")) patch(element);
  document.title = "Log in · cohort";
  $("#confirm").close();
  $("#app").hidden = true;
  $("#login").hidden = false;
  patch($("#login-error"), message);
  $("#login-error").hidden = !message;
  $("#token").focus();
  $("#token").select();
}

function render(cluster) {
  const { status, lost } = cluster;
  const state = lost ? "Connection lost" : status && capitalize(status.health.state);
  const title = [state, status?.node, "cohort"].filter(Boolean).join(" · ");
  if (document.title !== title) document.title = title;
  document.body.dataset.connection = lost ? "lost" : "live";
  $("#scope").dataset.scope = cluster.scope;
  patch($("#scope"), cluster.managesLimits ? cluster.scope : "read-only");
  patch($("#source"), status && [h("span", null, lost ? "Last data from " : "Live from "), h("strong", null, status.node)]);

  $("#connection").hidden = !lost;
  patch($("#connection"), lost && [
    icon("bad"),
    h("p", null,
      h("strong", null, status ? `Connection to ${status.node} lost. ` : "The node does not respond. "),
      status && ["The data below is from ", time(cluster.updated), ". "],
      "Reconnecting automatically. Any other node shows the same dashboard."),
  ]);

  for (const [id, renderSection] of Object.entries(sections)) {
    const element = $(`#${id} .content`);
    if (status) renderSection(element, cluster);
    else patch(element, loading());
  }
  for (const [id, renderSection] of Object.entries(optionalSections)) {
    const element = $(`#${id} .content`);
    if (status) renderSection(element, cluster);
    $(`#${id}`).hidden = $(`nav [href="#${id}"]`).hidden = !element.hasChildNodes();
  }

  // A term is explained only while its section uses it.
  for (const term of document.querySelectorAll(".terms dfn")) {
    const text = term.closest("section").querySelector(".content").textContent;
    term.parentElement.hidden = !text.toLowerCase().includes(term.textContent.toLowerCase());
  }
}

// logInFromFragment uses the token of a URL that ends in #token=TOKEN, and removes it from the address bar. It reports
// whether there was one.
function logInFromFragment() {
  if (!location.hash.startsWith("#token=")) return false;
  const token = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("token");
  history.replaceState(null, "", location.pathname + location.search);
  logIn(token, withScopeHint("This node does not accept the token in the link.", token));
  return true;
}

$("#login").onsubmit = (event) => {
  event.preventDefault();
  const token = $("#token").value.trim();
  logIn(token, withScopeHint(wrongToken, token));
};
$("#logout").onclick = () => logOut();
$("#login-insecure").hidden = isSecureContext;
addEventListener("hashchange", logInFromFragment);

if (!logInFromFragment()) {
  const token = sessionStorage.getItem(storageKey);
  if (token) logIn(token, revokedToken);
  else logOut();
}
