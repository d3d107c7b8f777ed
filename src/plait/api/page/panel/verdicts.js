// The edges of a link, each with the rule that decided it and, if it was dropped, the rule that would allow it.

import { useState } from "../vendor/hooks.js";
import { href } from "../data/address.js";
import { questionOf } from "../data/question.js";
import { isDropped, nameOf, serviceOf } from "../data/tally.js";
import { Mark, Note, State, clock, counted, html, joined, question, useLimit } from "../parts.js";
import { OF_CONTAINER, OWN, ruleKey, trafficOf } from "../views/rules.js";

export function Verdicts({ edges, cluster, session, watcher: { project } }) {
  const [shown, more] = useLimit(edges, 4);
  const isCrowd = new Set(edges.map((edge) => `${edge.from.key} ${edge.to.key}`)).size > 1;
  const shared = { cluster, project, isCrowd, user: session.user };
  return html`${shown.map((edge) => html`<${Verdict} key=${edge.key} edge=${edge} ...${shared} />`)}${more}`;
}

function Verdict({ edge, cluster, project, isCrowd, user }) {
  const { source, destination, verdict, count, time, causes, allowedAt, remedy } = edge;
  const asked = questionOf(cluster, project, edge);
  return html`<section class="verdict" aria-label=${serviceOf(edge)}>
    <h3>
      <span class="named"><${Mark} state=${verdict} />${serviceOf(edge)}</span>
      <small>${counted(count, verdict === "drop" ? "packet" : "connection")}</small>
    </h3>
    ${isCrowd && html`<p><bdi>${edge.from.name}</bdi> → <bdi>${edge.to.name}</bdi></p>`}
    <p class="quiet">
      Last at ${clock(time)}: <bdi>${nameOf(source)}</bdi> → <bdi>${nameOf(destination)}</bdi>
      ${asked && html` <a href=${href(question(asked))}>Why?</a>`}
    </p>
    ${causes.map((cause) => html`<${Cause} cause=${cause} verdict=${verdict} cluster=${cluster} project=${project} />`)}
    ${allowedAt && html`<p class="named"><${Mark} state="allow" />Allowed since ${clock(allowedAt)}</p>`}
    ${isDropped(edge) && html`<${Remedy} remedy=${remedy} project=${project} user=${user} />`}
  </section>`;
}

/** The rule as it is now, the default of a security group, or the switch's other reason. */
function Cause({ cause: { text, direction, group, rule: name }, verdict, cluster, project }) {
  const prefix = [OWN, OF_CONTAINER].find((each) => text.endsWith(`of ${each.slice(0, -1)} '${group}'`));
  const owner = (prefix ?? "") + group;
  const rule = name && cluster.of({ project, name: owner }, "rule", "group").find((each) => each.name === name);
  const side = direction === "ingress" ? "from" : "to";
  const effect = rule
    ? html`<${State} state=${rule.action} /> ${trafficOf(rule)} ${side} ${rule.other_side}
        ${rule.priority > 0 && ` at priority ${rule.priority}`}`
    : name
      ? "The rule has been removed since."
      : group && html`<${State} state=${verdict === "drop" ? "deny" : "allow"} /> all that no rule matches`;
  const address = { view: "rules", rule: ruleKey(project, owner, direction, name), q: null };
  return html`<div class="cause">
    <small>${verdict === "drop" ? "Dropped" : "Allowed"} by</small>
    <p>${group && (rule || !name) ? html`<a href=${href(address)}>${text}</a>` : text}</p>
    <p>${effect}</p>
  </div>`;
}

function Remedy({ remedy: { commands, yaml, note }, project, user }) {
  const role = `Your token may only read. A member of project ${project} or an admin can make this change.`;
  return html`
    ${commands.length > 0 && html`<${Snippet} title="To allow it, run" label="command" text=${commands.join("\n")} />`}
    ${yaml && html`<${Snippet} title="Or add to your manifest" label="YAML" text=${yaml} />`}
    <${Note} text=${note} />
    ${commands.length > 0 && user.role === "reader" && html`<p class="quiet note">${role}</p>`}`;
}

function Snippet({ title, label, text }) {
  const [copied, setCopied] = useState(null);
  function copy({ currentTarget }) {
    // Without the clipboard's permission, the selection is ready for Ctrl-C.
    getSelection().selectAllChildren(currentTarget.closest(".snippet").querySelector("pre"));
    navigator.clipboard?.writeText(text).then(
      () => setCopied(text),
      () => setCopied(null),
    );
  }
  const unbroken = (part, index) => (index % 2 ? html`<span>${part}</span>` : part);
  return html`<div class="snippet">
    <p><b>${title}</b>
      <button class="more" aria-label="Copy the ${label}" onClick=${copy}>
        ${copied === text ? "Copied" : "Copy"}</button></p>
    <pre aria-label=${label}>${text.split(/(--\S+)/).map(unbroken)}</pre>
  </div>`;
}
