// Security groups with their members, and their rules in the order of evaluation.

import { useEffect } from "../vendor/hooks.js";
import { compare, matcher, unitsOf } from "../data/cluster.js";
import { Empty, Link, Links, NoMatch, State, Table, counted, html, joined, useLimit } from "../parts.js";

export const OWN = "port:";
export const OF_CONTAINER = "container:";
const DIRECTIONS = ["ingress", "egress"];
const SHOWN_ADDRESSES = 4;

/** Return the value of `rule` in the address, which marks a rule, or without a `name` a default. */
export const ruleKey = (project, group, direction, name) => [project, group, direction, name].join("/");

export function Rules({ address, cluster }) {
  const matches = matcher({ q: address.q });
  const policies = [...groupPolicies(cluster), ...portPolicies(cluster), ...containerPolicies(cluster)];
  const found = policies.filter(({ owner, members, rules }) => [owner, ...members, ...rules].some(matches));
  const keyOf = ({ kind, project, name }, direction, rule) =>
    ruleKey(project, kind === "group" ? name : `${kind}:${name}`, direction, rule?.name);
  const isMarked = (...rule) => keyOf(...rule) === address.rule;
  const hasMark = ({ owner, rules }) =>
    rules.some((rule) => isMarked(owner, rule.direction, rule)) || DIRECTIONS.some((each) => isMarked(owner, each));
  const [shown, more] = useLimit(
    found.sort((one, other) => hasMark(other) - hasMark(one) || compare(one.owner.project, other.owner.project)),
    30,
  );
  useEffect(() => document.querySelector(".policy [aria-current=true]")?.scrollIntoView({ block: "nearest" }), []);
  if (!policies.length) {
    return html`<${Empty} title="No security groups yet">
      <p>Endpoints without a security group are not filtered.</p>
      <code>plait group create web</code>
    <//>`;
  }
  if (!found.length) return html`<${NoMatch} />`;
  const cards = shown.map(
    (policy) => html`<${Policy} key=${policy.owner.id} cluster=${cluster} isMarked=${isMarked} ...${policy} />`,
  );
  return html`${cards}${more}`;
}

function groupPolicies(cluster) {
  return cluster
    .all("group")
    .map((owner) => ({ owner, members: cluster.of(owner, "port", "groups"), rules: cluster.of(owner, "rule") }));
}

/** Return the rules that `plait connect` and `plait disconnect` gave to single ports. */
function portPolicies(cluster) {
  const own = cluster.all("rule").filter((rule) => rule.group.startsWith(OWN));
  const byPort = Map.groupBy(own, (rule) => cluster.named("port", rule.group.slice(OWN.length), rule.project));
  return [...byPort].filter(([owner]) => owner).map(([owner, rules]) => ({ owner, members: [], rules }));
}

/** Return the rules that those commands gave to names of containers, which need not run. */
function containerPolicies(cluster) {
  const own = cluster.all("rule").filter((rule) => rule.group.startsWith(OF_CONTAINER));
  return [...Map.groupBy(own, (rule) => `${rule.project}/${rule.group}`)].map(([id, rules]) => {
    const [{ project, group }] = rules;
    return { owner: { kind: "container", id, project, name: group.slice(OF_CONTAINER.length) }, members: [], rules };
  });
}

function Policy({ cluster, owner, members, rules, isMarked }) {
  const about =
    { port: "rules of this endpoint alone", container: "rules of the containers with this name" }[owner.kind] ??
    joined(counted(unitsOf(members).length, "member"), !owner.stateful && "stateless", owner.title);
  const title = owner.kind === "container" ? owner.name : html`<${Link} row=${owner} name=${cluster.label(owner)} />`;
  return html`<section class="card policy">
    <div class="card-head">
      <h2>${title}</h2><span class="quiet">${about}</span>
      <${Links} rows=${members} limit=${5} />
    </div>
    <${Table} heads=${["Direction", "Action", "Traffic", "Remote", "Priority", "Rule"]}>
      ${DIRECTIONS.map(
        (direction) => html`<${Direction} cluster=${cluster} direction=${direction} fallback=${owner[direction]}
          rules=${rules.filter((rule) => rule.direction === direction)}
          isMarked=${(rule) => isMarked(owner, direction, rule)} />`,
      )}
    <//>
  </section>`;
}

function Direction({ cluster, direction, fallback, rules, isMarked }) {
  const ordered = inOrder(rules);
  const [shown, more] = useLimit(ordered, Math.max(25, ordered.findIndex(isMarked) + 1));
  return html`
    ${shown.map(
      (rule) => html`<tr key=${rule.id} aria-current=${isMarked(rule)}>
        <td>${direction}</td><td><${State} state=${rule.action} /></td><td>${trafficOf(rule)}</td>
        <td>${rule.other_side} <span class="quiet mono">${addressesOf(cluster, rule)}</span></td>
        <td>${rule.priority}</td><td>${rule.name} ${rule.log && html`<span class="tag">logs</span>`}</td>
      </tr>`,
    )}
    ${more && html`<tr><td colspan="6">${more}</td></tr>`}
    ${
      fallback &&
      html`<tr class="quiet" aria-current=${isMarked()}><td>${direction}</td><td><${State} state=${fallback} /></td>
      <td colspan="3">${rules.length ? "everything else" : "everything"}</td><td>default</td></tr>`
    }`;
}

/** The highest priority decides, and at equal priority deny wins. */
export function inOrder(rules) {
  const rank = (rule) => 2 * rule.priority + (rule.action === "deny");
  return rules.toSorted((one, other) => rank(other) - rank(one));
}

export function trafficOf({ protocol, ports, family }) {
  const name = protocol === "any" ? "everything" : protocol;
  return joined(ports ? `${name} ${ports}` : name, family && `IPv${family}`);
}

function addressesOf(cluster, rule) {
  const [kind, name] = rule.other_side.split(" ");
  if (kind !== "addresses") return null;
  const prefixes = cluster.of({ project: rule.project, name }, "address", "address_group").map((each) => each.name);
  const hidden = prefixes.length - SHOWN_ADDRESSES;
  return prefixes.slice(0, SHOWN_ADDRESSES).join(" ") + (hidden > 0 ? ` +${hidden}` : "");
}
