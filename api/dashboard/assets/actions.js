// Buttons that change the cluster, and the confirmation that precedes each change.

import { $, h, patch } from "./dom.js";
import { prose } from "./ui.js";

const toastTime = 6000;

let shown = null; // the action in the dialog
let toastTimer;

// actionButton returns a button for an admin token, and nothing for other tokens. The action has these fields:
//
//   name, label, subject   its identifier, the text of the button, and what it applies to
//   title, text, done      the question, the consequences, and the message after a success
//   warning                a consequence that needs attention, if there is one
//   waiting                replaces text while the request is in progress, if that takes long
//   remarks                returns the warnings in a successful response, if it can have any
//   url, body              the request
//   permitted              whether the token suffices, if the action needs less than admin
//   unavailable            why it cannot be used now, if so
export function actionButton(cluster, action) {
  if (!(action.permitted ?? cluster.admin)) return null;
  const unavailable = cluster.lost ? "The connection is lost." : action.unavailable;
  return h("button", {
    "data-action": action.name,
    "aria-label": `${action.label} ${action.subject}`,
    "aria-disabled": unavailable ? "true" : null, // unlike disabled, it lets the button keep the focus
    title: unavailable,
    onclick: unavailable ? null : () => confirm(cluster, action),
  }, action.label);
}

function confirm(cluster, action) {
  shown = action;
  patch($("#confirm-title"), action.title);
  patch($("#confirm-warning"), action.warning);
  $("#confirm-warning").hidden = !action.warning;
  $("#confirm-error").hidden = true;
  $("#confirm-cancel").onclick = () => $("#confirm").close();
  offer(cluster, action);
  $("#confirm").showModal();
}

// offer makes the dialog ready to run the action.
function offer(cluster, action) {
  patch($("#confirm-text"), action.text);
  setButtons(action.label, "Cancel", () => run(cluster, action));
}

function setButtons(ok, cancel, onclick) {
  patch($("#confirm-ok"), ok);
  patch($("#confirm-cancel"), cancel);
  $("#confirm-ok").onclick = onclick;
  $("#confirm-ok").setAttribute("aria-disabled", !onclick);
}

// run sends the request. The user may close the dialog in the meantime; the result then appears in a toast.
async function run(cluster, action) {
  patch($("#confirm-text"), action.waiting ?? action.text);
  setButtons(action.waiting ? "Waiting…" : "Working…", "Close", null);
  $("#confirm-error").hidden = true;
  try {
    const response = await cluster.client.post(action.url, action.body);
    if (cluster.client.closed) return;
    if (shown === action) $("#confirm").close();
    const remarks = action.remarks?.(response) ?? [];
    toast([action.done, ...remarks].join(" "), remarks.length > 0 ? 3 * toastTime : toastTime);
  } catch (error) {
    if (cluster.client.closed) return;
    if (shown !== action || !$("#confirm").open) {
      toast([`${action.label} ${action.subject} failed: `, prose(error.message)], 3 * toastTime);
      return;
    }
    offer(cluster, action);
    patch($("#confirm-error"), prose(error.message));
    $("#confirm-error").hidden = false;
  }
}

function toast(content, time = toastTime) {
  patch($("#toast"), content);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => patch($("#toast")), time);
}
