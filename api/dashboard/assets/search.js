// The search for one key of a limit: its plan and what it has left. It debits nothing.

import { h } from "./dom.js";
import { age, badge, hint, notice, number, prose } from "./ui.js";

// keySearch returns the form and its result. reset returns the button that resets a key.
export function keySearch(cluster, limit, reset) {
  const { state, error } = cluster.searches.get(limit.name) ?? {};
  const onsubmit = (event) => {
    event.preventDefault();
    const { key, address } = event.target.elements;
    cluster.search(limit.name, { key: key.value.trim(), address: address?.checked });
  };
  return [
    h("form.search", { role: "search", onsubmit },
      h("h4", null, "Find a key"),
      h("input", {
        name: "key", type: "search", autocomplete: "off", spellcheck: "false",
        placeholder: limit.key ? "The whole key" : "Client address", "aria-label": `Key of the limit ${limit.name}`,
      }),
      h("button", null, "Look up"),
      Boolean(limit.key) && h("label.muted.small", null, h("input", { name: "address", type: "checkbox" }), " It is the address of a client without a key")),
    Boolean(error) && notice(prose(error)),
    state && h("div.found", { "data-found-key": "" },
      h("div.found-head", null,
        h("p", null, h("bdi.key", null, state.key), " ", state.block === "manual" ? badge("bad", "Blocked by hand") : state.blocked ? badge("bad", `Refused for ${age(state.retry_after_ns / 1e6 + 999)}`) : badge("good", "Within its limit")),
        reset(state)),
      h("p", null,
        state.plan ? ["Plan ", h("strong", null, state.plan)] : "No plan assigned",
        state.override && " · has rates of its own",
        Boolean(state.label) && [" · ", h("bdi", null, state.label)]),
      state.plans && hint("Each request names its plan. Without one:"),
      state.unknown_plan && notice("This node does not define that plan, so it has no effect."),
      state.rates.map((r) => h("p", null,
        h("strong", null, number(r.remaining)), ` left of ${r.rate}`,
        h("span.muted", null, ` · ${number(r.used)} used`, r.held_back > 0 && ` · ${number(r.held_back)} held back`,
          r.granted > 0 && ` · ${number(r.granted)} granted`, r.previous > 0 && ` · ${number(r.previous)} in the previous period`,
          r.used > 0 && ` · more in ${age(r.reset_ns / 1e6 + 999)}`))),
      state.plans?.map((plan) => h("p", null, `Plan ${plan.name}: `, plan.rates.map((r) => `${number(r.remaining)} left of ${r.rate}`).join(", "))),
      state.concurrency > 0 && hint(`${number(state.in_flight)} of ${number(state.concurrency)} requests in flight`)),
  ];
}
