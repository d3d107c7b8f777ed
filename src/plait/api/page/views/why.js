// "Can A reach B?": the answer of `plait why`, drawn as the path of the first packet.

import { useState } from "../vendor/hooks.js";
import { go } from "../data/address.js";
import { useResource } from "../data/api.js";
import { requestOf } from "../data/question.js";
import { waysOf } from "../data/way.js";
import { Empty, Failure, Mark, Message, State, Table, html, useLimit } from "../parts.js";

const SUGGESTIONS = 30;
const HINT = "Ask from an endpoint or an external address, to an endpoint, a service or an address. No packet is sent.";

export function Why({ address, cluster }) {
  const { from, to, port, protocol } = address;
  const asked = from && to ? requestOf(cluster, address) : {};
  const { value, error } = useResource(asked.path, cluster);
  return html`
    <${Form} address=${address} cluster=${cluster} key=${[from, to, port, protocol].join()} />
    <${Failure} error=${asked.error ?? error} />
    ${asked.path && !value && !error && html`<${Empty} title="Asking …" />`}
    ${value && html`<${Answer} answer=${value} command=${asked.command} />`}
    ${!(from && to) && html`<${Empty} title="Which rule decides?"><p>${HINT}</p><//>`}`;
}

function Form({ address: { from = "", to = "", port = "", protocol = "" }, cluster }) {
  const [draft, setDraft] = useState({ from, to, port, protocol });
  const field = (name) => ({
    name,
    value: draft[name],
    "aria-label": name,
    onInput: (event) => setDraft((before) => ({ ...before, [name]: event.target.value.trim() })),
  });
  const suggestions = (name, kinds) => {
    const labels = kinds.flatMap((kind) => cluster.all(kind)).map((row) => cluster.label(row));
    const fitting = [...new Set(labels)].filter((label) => label.includes(draft[name])).slice(0, SUGGESTIONS);
    return html`<datalist id=${name}>${fitting.map((label) => html`<option value=${label} />`)}</datalist>`;
  };
  function submit(event) {
    event.preventDefault();
    go(draft);
  }
  return html`<form class="card question" autocomplete="off" onSubmit=${submit}>
    <label>Can <input ...${field("from")} list="from" placeholder="endpoint" required /></label>
    <label>reach <input ...${field("to")} list="to" placeholder="endpoint or service" required /></label>
    <label>at port <input ...${field("port")} class="short" inputmode="numeric" placeholder="none" /></label>
    <label>by <input ...${field("protocol")} class="short" placeholder=${draft.port ? "tcp" : "icmp"} /></label>
    <button class="primary">Ask</button>
    <button type="button" onClick=${() => go({ ...draft, from: draft.to, to: draft.from })}>Swap</button>
    ${suggestions("from", ["port"])}${suggestions("to", ["service", "port"])}
  </form>`;
}

function Answer({ answer, command }) {
  const [ways, more] = useLimit(waysOf(answer), 3);
  const conditions = answer.conditions.map((text) => ` only if ${text}`).join(", and");
  const isIdle = answer.not_running.length > 0;
  const word = !answer.passes ? "No" : conditions ? "Maybe" : "Yes";
  const verdict = isIdle ? answer.verdict.replace(/^./, (first) => first.toUpperCase()) : word;
  return html`<section class="card answer" aria-live="polite">
    <h2 class="named"><i class="mark ${!answer.passes ? "error" : isIdle ? "degraded" : "allow"}"></i>${verdict}</h2>
    <p class="reason"><${Message} text=${answer.reason ?? `${isIdle ? "the rules allow it" : "the connection passes"}${conditions}`} /></p>
    ${[answer.way_out, ...answer.notes].filter(Boolean).map((text) => html`<p class="quiet"><${Message} text=${text} /></p>`)}
    ${ways.map((way) => html`<${Way} ...${way} />`)}${more}
    <footer class="quiet">In a shell: <code>${command}</code></footer>
  </section>`;
}

function Way({ title, steps }) {
  const hasRules = ({ judgement, outcome }) =>
    judgement && outcome !== "unreached" && (judgement.group || judgement.others.length);
  return html`
    ${title && html`<h3>${title}</h3>`}
    <ol class="way">
      ${steps.map(
        ({ caption, name, detail, outcome, isEnd }) => html`<li class=${outcome} data-end=${isEnd}>
          <small>${caption}</small>
          <b class="named">${outcome === "stopped" && html`<${Mark} state="error" />`}${name}</b>
          <span>${detail}</span>
        </li>`,
      )}
    </ol>
    ${steps.filter(hasRules).map((step) => html`<${Decision} ...${step} />`)}`;
}

/** The rule or default that decides at one end, and for each other rule the reason why it does not. */
function Decision({ caption, judgement: { allowed, rule, group, priority, others } }) {
  const [shown, more] = useLimit(others, 10);
  return html`<div class="decision">
    <${Table} heads=${[`Rules ${caption}`, "Security group", "Action", "Priority", "Effect"]}>
      <tr class="decides" data-allowed=${allowed}>
        <td>${rule ?? "default"}</td><td>${group}</td><td><${State} state=${allowed ? "allow" : "deny"} /></td>
        <td>${priority}</td><td>decides</td>
      </tr>
      ${shown.map(
        (other) => html`<tr>
          <td>${other.rule}</td><td>${other.group}</td><td><${State} state=${other.action} /></td>
          <td>${other.priority}</td><td class="quiet">none: ${other.reason}</td>
        </tr>`,
      )}
    <//>
    ${more}
  </div>`;
}
